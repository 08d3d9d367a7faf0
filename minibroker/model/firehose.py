"""Tracing: copies every publish and delivery of a virtual host to `amq.rabbitmq.trace`.

While tracing is on, the observers of the virtual host and its queues are wrapped, so it costs
nothing while it is off. A timer enqueues the copies, because a delivery must not be interrupted by
another one. Source: RabbitMQ documentation, "Firehose Tracer".
"""

from __future__ import annotations

from collections import deque
from datetime import datetime
from typing import Any, cast

from ..wire.properties import Properties
from .channel import Channel
from .message import Message
from .observers import Observer, PublishObserver, QueueObserver
from .queues import BaseQueue, Entry
from .vhost import VHost

EXCHANGE = "amq.rabbitmq.trace"
MAX_KEY_BYTES = 255


def is_tracing(vhost: VHost) -> bool:
    """Return whether tracing is on."""
    return isinstance(vhost.observer, _Firehose)


def set_tracing(vhost: VHost, is_on: bool, node: str) -> None:
    """Turn tracing on or off. `node` is the name for the `node` header. Requires the lock."""
    if is_on == is_tracing(vhost):
        return
    if is_on:
        firehose = _Firehose(vhost, node)
        vhost.observer = cast("Observer", firehose)
        for queue in vhost.queues.values():
            queue.observer = firehose.wrap(queue.observer)
    else:
        vhost.observer = cast("_Wrapper", vhost.observer).wrapped
        for queue in vhost.queues.values():
            queue.observer = cast("_Wrapper", queue.observer).wrapped
    for connection in vhost.connections:
        for channel in connection.channels:
            channel._on_publish = None
            channel._update_fast_path()


class _Wrapper:
    """Passes all other reports to the observer that it replaces, if there is one."""

    def __init__(self, wrapped: Any) -> None:
        self.wrapped = wrapped

    def __getattr__(self, name: str) -> Any:
        return (lambda *_: None) if self.wrapped is None else getattr(self.wrapped, name)


class _Firehose(_Wrapper):
    def __init__(self, vhost: VHost, node: str) -> None:
        super().__init__(vhost.observer)
        self._vhost = vhost
        self._node = node
        self._pending: deque[tuple[Message, tuple[BaseQueue, ...]]] = deque()
        self._timer = vhost.timers.new(self._enqueue_pending)

    def for_queue(self, queue: BaseQueue) -> QueueObserver:
        return self.wrap(self.wrapped and self.wrapped.for_queue(queue))

    def wrap(self, observer: QueueObserver | None) -> QueueObserver:
        return cast("QueueObserver", _TracedQueue(observer, self))

    def for_publisher(self, channel: Channel) -> PublishObserver:
        report = self.wrapped and self.wrapped.for_publisher(channel)

        def on_publish(message: Message, queues: tuple[BaseQueue, ...], mandatory: bool) -> None:
            details = {"routed_queues": [queue.name for queue in queues]}
            self.trace(f"publish.{message.exchange}", message, channel, details)
            if report is not None:
                report(message, queues, mandatory)

        return on_publish

    def trace(self, key: str, message: Message, channel: Channel, details: dict[str, Any]) -> None:
        vhost = self._vhost
        if message.exchange == EXCHANGE or vhost.observer is not self:
            return
        properties = message.properties.as_dict()
        if isinstance(time := properties.get("timestamp"), datetime):
            properties["timestamp"] = int(time.timestamp())
        headers: dict[str, Any] = {
            "exchange_name": message.exchange,
            "routing_keys": [message.routing_key, *message.extra_keys],
            "properties": properties,
            "node": self._node,
            "vhost": vhost.name,
            "connection": channel.connection._address,
            "channel": channel.number,
            "user": channel.connection.user,
            **details,
        }
        key = key.encode(errors="replace")[:MAX_KEY_BYTES].decode(errors="ignore")
        copy = Message(EXCHANGE, key, Properties(headers=headers), message.body)
        if queues := vhost.router.route(vhost.exchanges[EXCHANGE], copy):
            self._pending.append((copy, queues))
            if self._timer.when is None:
                self._timer.set(vhost.now())

    def _enqueue_pending(self, _now: int) -> None:
        for _ in range(len(self._pending)):
            copy, routed = self._pending.popleft()
            queues = tuple(queue for queue in routed if not queue.deleted)
            # Otherwise the message history would attribute the entries to the last publish.
            self.on_delay_release(EXCHANGE, copy, copy, queues)
            self._vhost.dead_letters.deliver(copy, queues)


class _TracedQueue(_Wrapper):
    def __init__(self, wrapped: QueueObserver | None, firehose: _Firehose) -> None:
        super().__init__(wrapped)
        self._firehose = firehose

    def on_deliver(self, entry: Entry) -> None:
        assert entry.consumer is not None
        self._trace(entry, entry.consumer.channel)
        if self.wrapped is not None:
            self.wrapped.on_deliver(entry)

    def on_get(self, entry: Entry, channel: Channel, no_ack: bool) -> None:
        self._trace(entry, channel)
        if self.wrapped is not None:
            self.wrapped.on_get(entry, channel, no_ack)

    def _trace(self, entry: Entry, channel: Channel) -> None:
        details = {"redelivered": int(entry.redelivered)}
        self._firehose.trace(f"deliver.{entry.queue.name}", entry.message, channel, details)
