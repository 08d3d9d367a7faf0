"""Helpers for declaring entities once, draining events in a loop, and request/reply."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import AbstractContextManager, closing
from functools import cache
from itertools import count
from queue import Empty
from typing import TYPE_CHECKING, Any, Protocol
from uuid import NAMESPACE_OID, uuid4, uuid5

from minibroker.common.signals import reraise_interrupt, suppress_errors

from .blocking.pulling import Puller
from .channel import Channel
from .declaring import maybe_declare
from .exchange import Exchange
from .lifecycle import trace_hooks
from .lifecycle.prefetching import ack_and_convert
from .message import Message, SettledMessage
from .queue import Queue
from .serialization import registry
from .transport.deadlines import ReplyDeadline
from .utils import uuid

if TYPE_CHECKING:
    from .connection import Connection, ConnectionPool
    from .consumer import Consumer
    from .producer import Producer

__all__ = [
    "Broadcast",
    "QoS",
    "collect_replies",
    "declaration_cached",
    "drain_consumer",
    "eventloop",
    "generate_oid",
    "get_node_id",
    "ignore_errors",
    "insured",
    "itermessages",
    "maybe_declare",
    "oid_from",
    "revive_connection",
    "send_reply",
    "uuid",
]

PREFETCH_COUNT_MAX = 0xFFFF


@cache
def get_node_id() -> int:
    """Return a random integer that identifies this node. It is generated once per process."""
    return uuid4().int


def generate_oid(node_id: int, process_id: int, thread_id: int, instance: object) -> str:
    """Derive a stable UUID from a node, process, thread and object.

    Args:
        node_id: The result of `get_node_id`.
        process_id: The process ID.
        thread_id: The thread identifier.
        instance: The object to identify. Only its `id()` is used.

    Returns:
        A UUID string that is always the same for the same arguments.
    """
    key = f"{node_id:x}-{process_id:x}-{thread_id:x}-{id(instance):x}"
    return str(uuid5(NAMESPACE_OID, key))


def oid_from(instance: object, threads: bool = True) -> str:
    """Derive a stable UUID for an object in the current process.

    Args:
        instance: The object to identify.
        threads: Return a different ID in each thread.

    Returns:
        A UUID string.
    """
    thread = threading.get_ident() if threads else 0
    return generate_oid(get_node_id(), os.getpid(), thread, instance)


class Broadcast(Queue):
    """A queue bound to a fanout exchange, so that every consumer receives every message.

    By default each instance has a unique queue name, and the queue is deleted when its last
    consumer is cancelled.

    Args:
        name: The name of the fanout exchange.
        queue: The queue name. By default it is `bcast.` followed by a UUID.
        unique: Append a UUID to `queue`.
        auto_delete: Delete the queue when its last consumer is cancelled.
        exchange: An exchange to use instead of creating one from `name`.
        alias: A name for the application's own use. Defaults to `name`.
        **kwargs: Further arguments for `Queue`.
    """

    def __init__(
        self,
        name: str = "",
        queue: str | None = None,
        unique: bool = False,
        auto_delete: bool = True,
        exchange: Exchange | None = None,
        alias: str | None = None,
        **kwargs: Any,
    ) -> None:
        if unique or not queue:
            queue = f"{queue or 'bcast'}.{uuid()}"
        super().__init__(
            queue,
            exchange or Exchange(name, type="fanout"),
            alias=alias or name,
            auto_delete=auto_delete,
            **kwargs,
        )


def declaration_cached(entity: Exchange | Queue, channel: Channel) -> bool:
    """Check whether `maybe_declare` has cached a declaration.

    Args:
        entity: The exchange or queue.
        channel: A channel of the connection whose cache is checked.

    Returns:
        `True` if the entity is cached as declared on that connection.
    """
    return hash(entity) in channel.connection.declared_entities


def eventloop(
    conn: Connection,
    limit: int | None = None,
    timeout: float | None = None,
    ignore_timeouts: bool = False,
) -> Iterator[None]:
    """Call `drain_events` in a loop.

    Args:
        conn: The connection to drain.
        limit: The maximum number of iterations, including timeouts. `None` means no limit.
        timeout: Maximum time to wait for each event, in seconds.
        ignore_timeouts: Continue after a timeout instead of raising.

    Yields:
        `None`, after each event.

    Raises:
        TimeoutError: No event arrived within `timeout` and `ignore_timeouts` is false.
    """
    for _ in range(limit) if limit else count():
        try:
            conn.drain_events(timeout=timeout)
        except TimeoutError:
            reraise_interrupt()
            if timeout and not ignore_timeouts:
                raise
        else:
            yield


def drain_consumer(
    consumer: Consumer,
    limit: int | None = 1,
    timeout: float | None = None,
    callbacks: Iterable[Callable[[Any, Message], object]] | None = None,
) -> Iterator[tuple[Any, Message]]:
    """Start a consumer and iterate over its messages.

    Messages are taken one at a time, unless the channel has a prefetch limit. When the iteration
    ends, including by `break`, the consumer is cancelled and prefetched messages that were not
    yielded are requeued.

    Args:
        consumer: The consumer. Its own callbacks are replaced.
        limit: The maximum number of events to wait for. `None` means no limit.
        timeout: Maximum time to wait for each event, in seconds. A timeout counts toward `limit`
            and raises no error.
        callbacks: Functions called with `(body, message)` before each message is yielded.

    Yields:
        `(body, message)` for each message.
    """
    extra_callbacks, puller = list(callbacks or ()), Puller(consumer)
    if consumer.on_message is None and puller.applies(timeout):
        messages = _pull(consumer, puller, limit, timeout)
    else:
        messages = _prefetch(consumer, limit, timeout)
    with closing(messages):
        for body, message in messages:
            for callback in extra_callbacks:
                callback(body, message)
            yield body, message


def _pull(
    consumer: Consumer, puller: Puller, limit: int | None, timeout: float | None
) -> Generator[tuple[Any, Message]]:
    received: dict[int | None, tuple[Any, Queue]] = {}

    def keep(body: Any, message: Any) -> None:
        received[message.delivery_tag] = body, consumer._pulled_from
        consumer._buffer.append(message)

    def is_auto_ack(queue: Queue) -> bool:
        return queue.no_ack if consumer.no_ack is None else consumer.no_ack

    consumer.callbacks = [keep]
    no_ack = all(map(is_auto_ack, consumer.queues))
    try:
        for done in range(limit) if limit else count():
            try:
                message = puller.pull(no_ack, timeout)
            except Empty:
                reraise_interrupt()
                continue
            if message is None:  # the application has set a prefetch limit inside its loop
                yield from _prefetch(consumer, limit and limit - done, timeout)
                return
            body, queue = received.pop(message.delivery_tag)
            if is_auto_ack(queue) and not message.acknowledged:
                message = ack_and_convert(message, SettledMessage)
            if trace_hooks.tracer is not None:
                trace_hooks.tracer.on_received(message, queue.name)
            yield body, message
    finally:
        with ReplyDeadline(None if timeout is None else 0):
            puller.close()
        consumer._buffer.clear()  # auto-ack messages, which cannot be requeued


def _prefetch(
    consumer: Consumer, limit: int | None, timeout: float | None
) -> Generator[tuple[Any, Message]]:
    buffer = consumer._buffer
    bodies: dict[Message, Any] = {}

    def keep(body: Any, message: Any) -> None:
        bodies[message] = body
        buffer.append(message)

    consumer.callbacks = [keep]
    try:
        with ReplyDeadline(timeout):
            consumer._start_prefetching()
        for _ in eventloop(
            consumer.channel._client, limit=limit, timeout=timeout, ignore_timeouts=True
        ):
            while buffer:
                prefetched = buffer.popleft()
                body = bodies.pop(prefetched) if prefetched in bodies else prefetched.payload
                yield body, consumer._hand_out(prefetched)
    finally:
        with ReplyDeadline(None if timeout is None else 0):
            consumer._stop_consuming()
        buffer.clear()  # auto-ack messages, which cannot be requeued


def itermessages(
    conn: Connection,
    channel: Channel | None,
    queue: Queue,
    limit: int | None = 1,
    timeout: float | None = None,
    callbacks: Iterable[Callable[[Any, Message], object]] | None = None,
    **kwargs: Any,
) -> Iterator[tuple[Any, Message]]:
    """Create a consumer for a queue and iterate over its messages, using `drain_consumer`.

    Args:
        conn: The connection.
        channel: The channel to consume on. `None` uses the default channel.
        queue: The queue to consume from.
        limit: The maximum number of events to wait for. `None` means no limit.
        timeout: Maximum time to wait for each event, in seconds.
        callbacks: Functions called with `(body, message)` before each message is yielded.
        **kwargs: Further arguments for `Consumer`.

    Returns:
        An iterator of `(body, message)` pairs.
    """
    with ReplyDeadline(timeout):
        consumer = conn.Consumer(queues=[queue], channel=channel, **kwargs)
    return drain_consumer(consumer, limit=limit, timeout=timeout, callbacks=callbacks)


def send_reply(
    exchange: Exchange | str,
    req: Message,
    msg: Any,
    producer: Producer,
    retry: bool = False,
    retry_policy: dict[str, Any] | None = None,
    **props: Any,
) -> None:
    """Publish a reply to a request, with the request's correlation ID and serializer.

    Args:
        exchange: The exchange to publish the reply to.
        req: The request. Its `reply_to` property becomes the routing key.
        msg: The body of the reply.
        producer: The producer to publish with.
        retry: Reconnect and retry if publishing fails with a recoverable error.
        retry_policy: Arguments for `Connection.ensure`, used with `retry`.
        **props: Further arguments for `Producer.publish`.

    Raises:
        KeyError: The request has no `reply_to` property.
    """
    reply_options: dict[str, Any] = {
        "routing_key": req.properties["reply_to"],
        "correlation_id": req.properties.get("correlation_id"),
        "mandatory": False,  # the caller may have stopped waiting
        "serializer": registry.type_to_name.get(req.content_type or ""),
        **props,
    }
    producer.publish(
        msg, exchange=exchange, retry=retry, retry_policy=retry_policy, **reply_options
    )


def collect_replies(
    conn: Connection, channel: Channel | None, queue: Queue, *args: Any, **kwargs: Any
) -> Iterator[Any]:
    """Iterate over the replies that arrive in a queue.

    Args:
        conn: The connection.
        channel: The channel to consume on. `None` uses the default channel.
        queue: The reply queue.
        *args: Further positional arguments for `itermessages`.
        **kwargs: Further keyword arguments for `itermessages`. `no_ack` defaults to true; if it is
            false, each reply is acked before it is yielded.

    Yields:
        The decoded body of each reply.
    """
    no_ack = kwargs.setdefault("no_ack", True)
    for body, message in itermessages(conn, channel, queue, *args, **kwargs):
        if not no_ack:
            message.ack()
        yield body


class _ErrorClasses(Protocol):
    @property
    def connection_errors(self) -> Iterable[type[BaseException]]: ...

    @property
    def channel_errors(self) -> Iterable[type[BaseException]]: ...


def ignore_errors(
    conn: _ErrorClasses, fun: Callable[..., Any] | None = None, *args: Any, **kwargs: Any
) -> AbstractContextManager[None] | Any:
    """Suppress connection and channel errors, typically during cleanup.

    Args:
        conn: Any object with `connection_errors` and `channel_errors` attributes.
        fun: The function to call. Omit it to get a context manager.
        *args: Positional arguments for `fun`.
        **kwargs: Keyword arguments for `fun`.

    Returns:
        The result of `fun`, or `None` if an error was suppressed. Without `fun`, a context manager
        that suppresses the errors.
    """
    ignoring = suppress_errors(*conn.connection_errors, *conn.channel_errors)
    if fun is None:
        return ignoring
    with ignoring:
        return fun(*args, **kwargs)
    return None


def revive_connection(
    connection: Connection,  # noqa: ARG001 -- Kombu's signature
    channel: Channel,
    on_revive: Callable[[Channel], object] | None = None,
) -> None:
    """Pass the new channel to an `on_revive` callback after a reconnect.

    Args:
        connection: Unused.
        channel: The new channel.
        on_revive: The callback. If it is `None`, nothing happens.
    """
    if on_revive is not None:
        on_revive(channel)


def insured(
    pool: ConnectionPool,
    fun: Callable[..., Any],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    errback: Callable[[BaseException, float], object] | None = None,
    on_revive: Callable[[Channel], object] | None = None,
    **opts: Any,
) -> Any:
    """Call a function with a pooled connection, retrying after connection and channel errors.

    Args:
        pool: The pool to acquire the connection from.
        fun: Called as `fun(*args, connection=…, channel=…, **kwargs)`.
        args: Positional arguments for `fun`.
        kwargs: Keyword arguments for `fun`.
        errback: Called with `(error, seconds)` after each failure.
        on_revive: Called with the new channel before each retry.
        **opts: Further arguments for `Connection.ensure`.

    Returns:
        The result of `fun`.
    """
    with pool.acquire(block=True) as conn:
        conn.ensure_connection(errback=errback)
        ensured = conn.autoretry(
            fun, conn.default_channel, errback=errback, on_revive=on_revive, **opts
        )
        result, _ = ensured(*args, **{**kwargs, "connection": conn})
        return result


class QoS:
    """A thread-safe prefetch count: any thread can change it, and one sends it to the broker.

    Args:
        callback: Called as `callback(prefetch_count=…)` to apply the value, for example
            `Consumer.qos`.
        initial_value: The initial prefetch count. 0 means no limit.
        max_prefetch: The upper bound for `increment_eventually`. `None` means no bound.
    """

    def __init__(
        self,
        callback: Callable[..., object],
        initial_value: int,
        max_prefetch: int | None = None,
    ) -> None:
        self.callback = callback
        self.value = initial_value or 0
        self.prev: int | None = None
        self.max_prefetch = max_prefetch
        self._mutex = threading.RLock()

    def increment_eventually(self, n: int = 1) -> int:
        """Increase the prefetch count at the next `update`. A count of 0 (no limit) is unchanged.

        Args:
            n: The amount to add.

        Returns:
            The new count.
        """
        with self._mutex:
            if self.value:
                raised = self.value + max(n, 0)
                self.value = raised if self.max_prefetch is None else min(raised, self.max_prefetch)
            return self.value

    def decrement_eventually(self, n: int = 1) -> int:
        """Decrease the prefetch count at the next `update`. A count of 0 (no limit) is unchanged.

        Args:
            n: The amount to subtract. The count does not drop below 1.

        Returns:
            The new count.
        """
        with self._mutex:
            if self.value:
                self.value = max(self.value - n, 1)
            return self.value

    def set(self, pcount: int) -> int:
        """Send a prefetch count to the broker, unless it equals the last one sent.

        Args:
            pcount: The count. A value above 65,535 is sent as 0 (no limit).

        Returns:
            `pcount`.
        """
        if pcount != self.prev:
            self.callback(prefetch_count=pcount if pcount <= PREFETCH_COUNT_MAX else 0)
            self.prev = pcount
        return pcount

    def update(self) -> int:
        """Send the current prefetch count to the broker if it has changed, and return it."""
        with self._mutex:
            return self.set(self.value)
