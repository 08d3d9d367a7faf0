"""What applications share: declaring once, draining in loops, replies."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, suppress
from functools import cache
from itertools import count
from typing import TYPE_CHECKING, Any
from uuid import NAMESPACE_OID, uuid4, uuid5

from .channel import Channel
from .exchange import Exchange
from .message import Message, ReceivedMessage
from .queue import Queue
from .serialization import registry
from .transport.base import Delivery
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
    """A number that this process was given by chance."""
    return uuid4().int


def generate_oid(node_id: int, process_id: int, thread_id: int, instance: object) -> str:
    """An id like that of `uuid`, always the same for the same four."""
    who = f"{node_id:x}-{process_id:x}-{thread_id:x}-{id(instance):x}"
    return str(uuid5(NAMESPACE_OID, who))


def oid_from(instance: object, threads: bool = True) -> str:
    """The id of an object in this process, and in this thread unless told otherwise."""
    thread = threading.get_ident() if threads else 0
    return generate_oid(get_node_id(), os.getpid(), thread, instance)


class Broadcast(Queue):
    """A queue of its own for each consumer, bound to a fanout exchange: all of them get all.

    `name` names the exchange. The queue has a unique name unless `queue` gives one (`unique` makes
    that one unique, too), and is deleted with its last consumer.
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
        """Further keyword arguments are those of `Queue`."""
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
    """Whether `maybe_declare` has declared it on the channel's connection."""
    return hash(entity) in channel.connection.declared_entities


def maybe_declare(
    entity: Exchange | Queue,
    channel: Channel | Connection | None = None,
    retry: bool = False,
    **retry_policy: Any,
) -> bool:
    """Declare an exchange or queue unless this connection has done so; True if it did now.

    Once means by name, as in Kombu. What may go by itself (auto-delete, expiring) and what has no
    name yet is declared each time, and all once more when the connection knows that something was
    deleted. With `retry`, `retry_policy` is that of `Connection.ensure`.
    """
    if isinstance(channel, Channel) and _is_declared(entity, channel):
        return False  # without the copy that binding makes
    bound = entity.bind(entity.channel if channel is None else channel)
    once = _declare_once
    if retry:
        once = bound.channel.connection.ensure(bound, _declare_once, **retry_policy)
    declared = once(bound)
    entity.name = bound.name
    return declared


def _declare_once(entity: Exchange | Queue) -> bool:
    channel = entity.channel
    if _is_declared(entity, channel):
        return False
    entity.declare(channel=channel)
    if entity.can_cache_declaration:
        channel.connection.declared_entities.add(hash(entity))  # of the name that it has now
    return True


def _is_declared(entity: Exchange | Queue, channel: Channel) -> bool:
    known = channel.connection.declared_entities
    return hash(entity) in known and bool(entity.name) and entity.can_cache_declaration


def eventloop(
    conn: Connection,
    limit: int | None = None,
    timeout: float | None = None,
    ignore_timeouts: bool = False,
) -> Iterator[None]:
    """Drain events for ever, or `limit` times, yielding after each one.

    `timeout` is for each event, in seconds; `TimeoutError` ends the loop unless ignored (a timeout
    counts as one of the `limit`).
    """
    for _ in range(limit) if limit else count():
        try:
            conn.drain_events(timeout=timeout)
        except TimeoutError:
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
    """Consume up to `limit` events and yield `(body, message)` of each message among them.

    `callbacks` are called as well, after the consumer's own were replaced. A timeout is skipped.
    When this ends, or a loop over it does, what was not yielded is back in the queue.
    """
    received: deque[tuple[Any, ReceivedMessage]] = deque()
    called = list(callbacks or ())

    def keep(body: Any, message: Any) -> None:
        received.append((body, message))

    def take_unseen() -> list[Delivery]:
        unseen = [message._delivery for _, message in received if not message.acknowledged]
        received.clear()
        return unseen

    consumer.callbacks = [keep]
    try:
        consumer._consume_ahead(most=limit)
        for _ in eventloop(
            consumer.channel.connection, limit=limit, timeout=timeout, ignore_timeouts=True
        ):
            while received:
                body, came = received.popleft()
                message = consumer._asked_for(came)
                for callback in called:
                    callback(body, message)
                yield body, message
    finally:
        consumer._leave(held=take_unseen)


def itermessages(
    conn: Connection,
    channel: Channel | None,
    queue: Queue,
    limit: int | None = 1,
    timeout: float | None = None,
    callbacks: Iterable[Callable[[Any, Message], object]] | None = None,
    **kwargs: Any,
) -> Iterator[tuple[Any, Message]]:
    """`drain_consumer` with a new consumer of a queue; `kwargs` are the consumer's."""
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
    """Answer a request where its `reply_to` says, with its correlation id and serializer.

    `KeyError` when it has no `reply_to`. `props` are further arguments of `publish`.
    """
    answer: dict[str, Any] = {
        "routing_key": req.properties["reply_to"],
        "correlation_id": req.properties.get("correlation_id"),
        "serializer": registry.type_to_name.get(req.content_type or ""),
        **props,
    }
    producer.publish(msg, exchange=exchange, retry=retry, retry_policy=retry_policy, **answer)


def collect_replies(
    conn: Connection, channel: Channel | None, queue: Queue, *args: Any, **kwargs: Any
) -> Iterator[Any]:
    """The bodies that come to a reply queue; arguments as for `itermessages`. Without acks."""
    no_ack = kwargs.setdefault("no_ack", True)
    for body, message in itermessages(conn, channel, queue, *args, **kwargs):
        if not no_ack:
            message.ack()
        yield body


def ignore_errors(
    conn: Any, fun: Callable[..., Any] | None = None, *args: Any, **kwargs: Any
) -> AbstractContextManager[None] | Any:
    """Ignore connection and channel errors, for cleaning up.

    With `fun` it is called with the arguments, and its result (None after an error) returned;
    without, this is a context manager. `conn` has `connection_errors` and `channel_errors`.
    """
    ignoring = suppress(*conn.connection_errors, *conn.channel_errors)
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
    """Tell a function, if there is one, of the channel that a connection came back with."""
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
    """Call `fun(*args, connection=…, channel=…, **kwargs)` on a pooled connection, with retries."""
    with pool.acquire(block=True) as conn:
        conn.ensure_connection(errback=errback)
        ensured = conn.autoretry(
            fun, conn.default_channel, errback=errback, on_revive=on_revive, **opts
        )
        result, _ = ensured(*args, **{**kwargs, "connection": conn})
        return result


class QoS:
    """A prefetch count that any thread may change and one thread tells the broker.

    `callback(prefetch_count=…)` sets it: `Consumer.qos`, for example. 0 means no limit.
    """

    def __init__(
        self,
        callback: Callable[..., object],
        initial_value: int,
        max_prefetch: int | None = None,
    ) -> None:
        """`max_prefetch` bounds `increment_eventually`; None: no bound."""
        self.callback = callback
        self.value = initial_value or 0
        self.prev: int | None = None
        self.max_prefetch = max_prefetch
        self._mutex = threading.RLock()

    def increment_eventually(self, n: int = 1) -> int:
        """Raise the value, to take effect with `update`. No limit stays no limit."""
        with self._mutex:
            if self.value:
                raised = self.value + max(n, 0)
                self.value = raised if self.max_prefetch is None else min(raised, self.max_prefetch)
            return self.value

    def decrement_eventually(self, n: int = 1) -> int:
        """Lower the value, but not below 1, to take effect with `update`."""
        with self._mutex:
            if self.value:
                self.value = max(self.value - n, 1)
            return self.value

    def set(self, pcount: int) -> int:
        """Tell the broker, if it is another value than last time. Above 65,535 means no limit."""
        if pcount != self.prev:
            self.callback(prefetch_count=pcount if pcount <= PREFETCH_COUNT_MAX else 0)
            self.prev = pcount
        return pcount

    def update(self) -> int:
        """Tell the broker the current value."""
        with self._mutex:
            return self.set(self.value)
