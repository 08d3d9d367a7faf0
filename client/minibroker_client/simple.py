"""Broker queues with an interface like Python's `queue.Queue`: `put`, `get` and `qsize`."""

from __future__ import annotations

import gc
from _thread import start_new_thread
from collections import OrderedDict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from queue import Empty
from typing import TYPE_CHECKING, Any, ClassVar, Self
from weakref import ref

from minibroker.common.interrupts import uninterruptible
from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt

from .blocking.pulling import Puller
from .channel import Channel, maybe_channel
from .consumer import Consumer
from .exceptions import AccessRefused
from .exchange import Exchange
from .message import Message, ReceivedMessage
from .producer import Producer
from .queue import Queue
from .settings.spelling import suggest_keywords
from .transport.base import SHARED_BUFFER, UnknownCount
from .transport.deadlines import (
    REPLY_GRACE,
    ReplyDeadline,
    ReplyTimeout,
    current_deadline,
    time_until,
)

if TYPE_CHECKING:
    from .connection import Connection

__all__ = ["SimpleBase", "SimpleBuffer", "SimpleQueue"]

STANDARD_EXCHANGE_TYPES = frozenset({"direct", "fanout", "headers", "topic"})
"""A plugin's exchange also returns the messages that it delays or deliberately filters out."""

_gc_phases = OrderedDict.fromkeys(("start", "stop"))
"""The garbage collector's phases, ordered so that the current phase is last."""
# The callback must not be a Python function: that would receive a Ctrl-C that arrives during a
# collection, and Python discards exceptions raised by GC callbacks.
gc.callbacks.append(_gc_phases.move_to_end)  # type: ignore[arg-type]  # its second argument is true


class SimpleBase:
    """The base class of `SimpleQueue` and `SimpleBuffer`. Instances are not thread-safe.

    Args:
        channel: A channel, or a connection whose default channel is used.
        producer: The producer that `put` uses.
        consumer: The consumer that `get` uses. Its first queue is the one that is read.
        no_ack: Return messages that need no ack.
    """

    Empty = Empty
    _consuming = False

    def __init__(
        self,
        channel: Channel | Connection,
        producer: Producer,
        consumer: Consumer,
        no_ack: bool = False,
    ) -> None:
        self.channel = maybe_channel(channel)
        self.producer = producer
        self.consumer = consumer
        self.no_ack = no_ack
        self.queue = consumer.queues[0]
        self.buffer = consumer._buffer
        """Prefetched messages that `get` has not yet returned."""
        self.channel._buffers[id(self.buffer)] = self.buffer
        self._in_process = self.channel._is_embedded
        self._puller = Puller(consumer, protects_quorum=True)
        me = ref(self)

        def receive(_: Any, message: Any) -> None:
            simple = me()
            if simple is not None:
                buffer, raw = simple.buffer, simple.channel._transport
                if raw is not buffer.source:
                    buffer.discard_stale(raw)
                buffer.append(message)
            elif not message.acknowledged:  # The object is being closed; see `__del__`.
                message.requeue()

        consumer.register_callback(receive)
        consumer._ends_quietly = True

    @uninterruptible
    def __del__(self) -> None:
        """Close the queue object, because its prefetched messages can no longer be read."""
        puller = vars(self).get("_puller")  # the constructor may have failed
        if not (self._consuming or (puller and puller.needs_closing)):
            return
        with suppress(Exception):  # The connection may be lost or the interpreter exiting.
            if next(reversed(_gc_phases)) == "start":
                # A collection can interrupt any thread, including one that must run for the
                # broker's reply to arrive, so close from a new thread.
                start_new_thread(self._close_quietly, ())
            else:
                self.close()

    def _close_quietly(self) -> None:
        with suppress(Exception):
            self.close()

    def get(self, block: bool = True, timeout: float | None = None) -> Message:
        """Return the next message, waiting for one if necessary.

        Only the returned message leaves the queue. For a faster loop, set a prefetch limit before
        the first call, with `consumer.qos(prefetch_count=100)`.

        Args:
            block: Wait for a message. If false, this is equivalent to `get_nowait`.
            timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

        Returns:
            The message. Ack it unless `no_ack` is set.

        Raises:
            queue.Empty: No message arrived in time, or the broker is not responding.
            NotFound: The queue was deleted, before or during the wait.
            DecodeError: The next message was undecodable, and is now in a dead-letter queue.
            PrefetchRequired: The reader is a single active consumer that holds an unsettled
                message, and its queue is not known to be a classic queue.
        """
        if not block:
            return self.get_nowait()
        if self.buffer:
            self.buffer.discard_stale(self.channel._transport)
        if not self._consuming:
            if (pulled := self._puller.pull(self.no_ack, timeout)) is not None:
                return pulled
            if not self.buffer:
                timeout = self._start_consuming(timeout)
        message = self._wait(timeout)
        if not (self.consumer._ack_on_read_tags or self.channel._directory_id):
            return message
        if timeout is None or self._in_process or not self.consumer._ack_on_read_tags:
            return self.consumer._hand_out(message)
        token = current_deadline.set(0)  # `ReplyDeadline(0)`, inlined for the hot path
        try:
            return self.consumer._hand_out(message)
        finally:
            current_deadline.reset(token)

    def _start_consuming(self, timeout: float | None) -> float | None:
        """Start or restart the consumer, and return the rest of `timeout`."""
        consumer, start = self.consumer, monotonic()
        try:
            with ReplyDeadline(timeout):
                if self._consuming:
                    consumer._stop_consuming()
                consumer._start_prefetching(self.no_ack)
        except ReplyTimeout:
            raise Empty from None
        self._consuming = True
        if timeout is None or monotonic() - start < REPLY_GRACE:
            return timeout  # a short timeout must still allow for the first delivery
        return time_until(start + timeout)

    def _wait(self, timeout: float | None) -> ReceivedMessage:
        consumer, buffer = self.consumer, self.buffer
        end = None if timeout is None else monotonic() + timeout
        while not buffer:
            if not consumer._is_still_consuming():
                # The broker cancelled the consumer. Restarting it raises `NotFound` if the queue
                # was deleted and not declared again.
                timeout = self._start_consuming(timeout)
            try:
                self.channel._client.drain_events(timeout)
            except TimeoutError:
                reraise_interrupt()
                raise Empty from None
            if not buffer and end is not None:
                timeout = max(0.0, end - monotonic())
        return buffer.popleft()

    def get_nowait(self) -> Message:
        """Return the next message without waiting for one to arrive.

        Returns:
            The message. Ack it unless `no_ack` is set.

        Raises:
            queue.Empty: The queue is empty.
        """
        self.buffer.discard_stale(self.channel._transport)
        if self.buffer:
            pulled = None if self._consuming else self._puller.pull(self.no_ack, 0)
            return self.consumer._hand_out(self.buffer.popleft()) if pulled is None else pulled
        message = self.queue.get(no_ack=self.no_ack, accept=self.consumer.accept)
        if message is None:
            raise Empty
        return message

    def put(
        self,
        message: Any,
        serializer: str | None = None,
        headers: Mapping[str, Any] | None = None,
        compression: str | None = None,
        routing_key: str | None = None,
        **kwargs: Any,
    ) -> None:
        """Publish a message to the queue.

        Args:
            message: The value to send.
            serializer: The serializer name. Defaults to the producer's.
            headers: Application headers.
            compression: The compression codec. Defaults to the producer's.
            routing_key: The routing key. Defaults to the key that routes to this queue.
            **kwargs: Further arguments for `Producer.publish`.
        """
        if not kwargs:  # unpacking is slow even for an empty dict
            self.producer.publish(
                message, routing_key, serializer=serializer, headers=headers,
                compression=compression,
            )  # fmt: skip
            return
        self.producer.publish(
            message, routing_key, serializer=serializer, headers=headers, compression=compression,
            **kwargs,
        )  # fmt: skip

    def clear(self) -> int:
        """Remove all ready messages from the queue and return the number removed."""
        return self.consumer.purge()

    def qsize(self) -> int:
        """Return the number of ready messages in the queue, excluding prefetched ones.

        Raises:
            AccessRefused: The backend's credentials may not count messages.
        """
        count = self.queue.queue_declare(passive=True).message_count
        if isinstance(count, UnknownCount):
            raise AccessRefused(count.reason, "queue.declare")
        return count

    def close(self) -> None:
        """Stop consuming and requeue prefetched messages in order.

        For an auto-ack queue that ends with its consumer, such as a `SimpleBuffer`, prefetched
        messages are not requeued and can still be read with `get`.
        """
        self._consuming = False
        self.consumer._stop_consuming()
        self._puller.close()

    def __len__(self) -> int:
        return self.qsize()

    def __bool__(self) -> bool:
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class SimpleQueue(SimpleBase):
    """A durable queue with a `put`/`get` interface and a direct exchange of the same name.

    The queue is declared when the object is created. Instances are not thread-safe.

    Args:
        channel: A channel, or a connection whose default channel is used.
        name: The name of the queue and its exchange, or a `Queue` to use. With a `Queue`,
            `queue_opts`, `queue_args` and `exchange_opts` are ignored.
        no_ack: Return messages that need no ack. Defaults to false.
        queue_opts: Keyword arguments for `Queue`.
        queue_args: Raw queue arguments, such as `x-max-length`.
        exchange_opts: Keyword arguments for `Exchange`.
        serializer: The default serializer for `put`.
        compression: The default compression codec for `put`.
        accept: The content types or serializer names to decode.

    Example:
        ```python
        from minibroker_client import Connection

        with Connection("memory://") as connection, connection.SimpleQueue("jobs") as queue:
            queue.put({"id": 1})
            message = queue.get(timeout=5)
            message.ack()
        assert message.payload == {"id": 1}
        ```
    """

    no_ack: bool = False
    queue_opts: ClassVar[dict[str, Any]] = {}
    queue_args: ClassVar[dict[str, Any]] = {}
    exchange_opts: ClassVar[dict[str, Any]] = {"type": "direct"}

    @suggest_keywords
    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        channel: Channel | Connection,
        name: str | Queue,
        no_ack: bool | None = None,
        queue_opts: Mapping[str, Any] | None = None,
        queue_args: Mapping[str, Any] | None = None,
        exchange_opts: Mapping[str, Any] | None = None,
        serializer: str | None = None,
        compression: str | None = None,
        accept: Iterable[str] | None = None,
    ) -> None:
        queue = name
        if not isinstance(queue, Queue):
            is_buffer = isinstance(self, SimpleBuffer) and "exclusive" not in (queue_opts or {})
            if is_buffer and maybe_channel(channel)._client.capabilities._is_backend:
                queue_args = {**(queue_args or {}), SHARED_BUFFER: True}
            exchange = Exchange(queue, **{**self.exchange_opts, **(exchange_opts or {})})
            queue = Queue(
                queue,
                exchange,
                queue,
                queue_arguments={**self.queue_args, **(queue_args or {})},
                **{**self.queue_opts, **(queue_opts or {})},
            )
        consumer = Consumer(channel, queue, accept=accept)
        [queue] = consumer.queues  # The declared copy, which has the broker-generated name if any.
        producer = Producer(
            channel,
            queue.exchange,
            serializer=serializer,
            routing_key=queue.routing_key or (queue.name if _uses_default_exchange(queue) else ""),
            compression=compression,
        )
        if producer.exchange.type in STANDARD_EXCHANGE_TYPES:
            producer._own = producer.exchange.name, producer.routing_key, queue.name
        super().__init__(channel, producer, consumer, self.no_ack if no_ack is None else no_ack)


def _uses_default_exchange(queue: Queue) -> bool:
    # A queue without an exchange is addressed by name through the default exchange.
    return queue.exchange is None or not queue.exchange.name


class SimpleBuffer(SimpleQueue):
    """A transient, exclusive `SimpleQueue` whose messages need no ack.

    The queue lasts at most as long as its connection. On a backend such as Redis, several
    connections can open it, and it lasts until the last of them closes. The arguments are the same
    as for `SimpleQueue`, but `no_ack` defaults to true.
    """

    no_ack = True
    queue_opts: ClassVar[dict[str, Any]] = {
        "durable": False,
        "auto_delete": True,
        "exclusive": True,
    }
    exchange_opts: ClassVar[dict[str, Any]] = {
        "durable": False,
        "delivery_mode": "transient",
        "auto_delete": True,
    }
