"""Calling functions in other programs through mailboxes: all of a name space, or some by name.

Each program has a `Node` with handlers and listens; any program calls them through a `Mailbox`. The
messages are those of Kombu's `pidbox`, so that either end may be Kombu's, or a worker of Celery's.
"""

from __future__ import annotations

import logging
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import copy
from typing import Any

from . import consumer as consumers
from .channel import Channel
from .clocks import LamportClock
from .common import maybe_declare, oid_from, uuid
from .connection import Connection
from .exceptions import InconsistencyError
from .exchange import Exchange
from .matcher import match
from .message import Message
from .producer import Producer
from .queue import Queue
from .utils.functional import maybe_evaluate, reprcall

__all__ = ["Mailbox", "Node"]

REPLY_QUEUE_EXPIRES = 10.0
LOCKED = 405
logger = logging.getLogger(__name__)


class Node:
    """One program at a mailbox: what it can be asked for. Made by `Mailbox.Node`.

    A handler is a function `(state, **arguments)`; its name is the command.
    """

    def __init__(
        self,
        hostname: str,
        state: Any = None,
        channel: Channel | Connection | None = None,
        handlers: dict[str, Callable[..., Any]] | None = None,
        mailbox: Mailbox | None = None,
    ) -> None:
        """`state` is handed to each handler, `hostname` is what it is called by."""
        if mailbox is None:
            raise TypeError("a node has a mailbox: make it with mailbox.Node(name)")
        self.hostname = hostname
        self.state = state
        self.channel = channel
        self.handlers = {} if handlers is None else handlers
        self.mailbox = mailbox
        self.adjust_clock = mailbox.clock.adjust

    def handler(self, fun: Callable[..., Any]) -> Callable[..., Any]:
        """Add a handler under its own name: a decorator."""
        self.handlers[fun.__name__] = fun
        return fun

    def Consumer(  # noqa: N802 -- Kombu's name
        self,
        channel: Channel | Connection | None = None,
        no_ack: bool = True,
        accept: Iterable[str] | None = None,
        **options: Any,
    ) -> consumers.Consumer:
        """A consumer of its queue. `InconsistencyError` when another node has its name."""
        queue = self.mailbox.get_queue(self.hostname)
        queue.on_declared = self._warn_of_others
        channel = channel or self.channel or self.mailbox.connection
        accept = self.mailbox.accept if accept is None else accept
        try:
            return consumers.Consumer(channel, [queue], no_ack=no_ack, accept=accept, **options)
        except Exception as error:
            if getattr(error, "code", 0) != LOCKED:
                raise
            raise InconsistencyError(self._name_is_taken()) from error

    def _warn_of_others(self, _: str, __: int, consumers: int) -> None:
        if consumers:
            logger.warning(self._name_is_taken())

    def _name_is_taken(self) -> str:
        return (
            f"a node {self.hostname!r} listens at the mailbox {self.mailbox.namespace!r} already: "
            "end it, or give each its own name"
        )

    def listen(
        self,
        channel: Channel | Connection | None = None,
        callback: Callable[[Any, Message], object] | None = None,
    ) -> consumers.Consumer:
        """Start to take commands; they are carried out while the connection drains events."""
        consumer = self.Consumer(
            channel,
            callbacks=[callback or self.handle_message],
            on_decode_error=self.on_decode_error,
        )
        consumer.consume()
        return consumer

    def on_decode_error(self, message: Message, exc: Exception) -> None:
        """Called for a command that cannot be read."""
        logger.error("a command cannot be read: %s", exc, exc_info=exc)

    def handle_message(self, body: Mapping[str, Any], message: Message | None = None) -> Any:
        """Carry out a command if it is for this node. Returns what its handler returned."""
        if message is not None:
            self.adjust_clock(message.headers.get("clock") or 0)
        if self._is_meant(body):
            return self.dispatch(**body)
        return None

    dispatch_from_message = handle_message

    def _is_meant(self, body: Mapping[str, Any]) -> bool:
        if body.get("destination"):
            return self.hostname in body["destination"]
        if body.get("pattern") and body.get("matcher"):
            return bool(match(self.hostname, body["pattern"], body["matcher"]))
        return True

    def dispatch(
        self,
        method: str,
        arguments: Mapping[str, Any] | None = None,
        reply_to: Mapping[str, str] | None = None,
        ticket: str | None = None,
        **_: Any,
    ) -> Any:
        """Call a handler, and send what it returns if somebody waits for it.

        An error is logged, and sent as `{"error": …}`.
        """
        arguments = arguments or {}
        logger.debug("called: %s", reprcall(method, (), arguments))
        try:
            reply = (self.handle_call if reply_to else self.handle_cast)(method, arguments)
        except Exception as error:
            logger.exception("the command %r failed", method)
            reply = {"error": repr(error)}
        if reply_to:
            self.reply(
                {self.hostname: reply}, reply_to["exchange"], reply_to["routing_key"], ticket
            )
        return reply

    def handle(self, method: str, arguments: Mapping[str, Any] | None = None) -> Any:
        """Call a handler. `KeyError` when there is none of that name."""
        return self.handlers[method](self.state, **(arguments or {}))

    def handle_call(self, method: str, arguments: Mapping[str, Any]) -> Any:
        """Call a handler for somebody who waits: for subclasses."""
        return self.handle(method, arguments)

    def handle_cast(self, method: str, arguments: Mapping[str, Any]) -> Any:
        """Call a handler for nobody who waits: for subclasses."""
        return self.handle(method, arguments)

    def reply(
        self, data: Any, exchange: str, routing_key: str, ticket: str | None, **kwargs: Any
    ) -> None:
        """Send an answer; `kwargs` are further arguments of `publish`."""
        self.mailbox.send_reply(data, exchange, routing_key, ticket, self.channel, **kwargs)


class Mailbox:
    """Where the programs of a name space are called. `mailbox(connection)` is a copy to use.

    `type` is that of the exchange. `queue_ttl` and `queue_expires`, and the same for replies, are
    seconds for messages and for queues that nobody uses. `producer_pool` lends producers.
    """

    node_cls = Node
    exchange_fmt = "%s.pidbox"
    reply_exchange_fmt = "reply.%s.pidbox"
    accept: Iterable[str] = ("json",)
    serializer: str | None = None

    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        namespace: str,
        type: str = "direct",  # noqa: A002 -- Kombu's name
        connection: Connection | None = None,
        clock: LamportClock | None = None,
        accept: Iterable[str] | None = None,
        serializer: str | None = None,
        producer_pool: Any = None,
        queue_ttl: float | None = None,
        queue_expires: float | None = None,
        queue_durable: bool = False,
        queue_exclusive: bool = True,
        reply_queue_ttl: float | None = None,
        reply_queue_expires: float | None = REPLY_QUEUE_EXPIRES,
    ) -> None:
        """A durable queue cannot be exclusive: it would not outlive its connection."""
        if queue_durable and queue_exclusive:
            raise ValueError("a durable queue needs queue_exclusive=False: an exclusive one goes")
        self.namespace = namespace
        self.type = type
        self.connection = connection
        self.clock = clock or LamportClock()
        self.accept = self.accept if accept is None else accept
        self.serializer = serializer or self.serializer
        self.exchange = self._exchange(self.exchange_fmt % namespace, type)
        self.reply_exchange = self._exchange(self.reply_exchange_fmt % namespace)
        self.queue_ttl, self.queue_expires = queue_ttl, queue_expires
        self.queue_durable, self.queue_exclusive = queue_durable, queue_exclusive
        self.reply_queue_ttl, self.reply_queue_expires = reply_queue_ttl, reply_queue_expires
        self.unclaimed: defaultdict[str, list[Any]] = defaultdict(list)
        """Answers that came while others were waited for, by their tickets."""
        self._producer_pool = producer_pool

    @staticmethod
    def _exchange(name: str, type_: str = "direct") -> Exchange:
        return Exchange(name, type=type_, durable=False, delivery_mode="transient")

    def __call__(self, connection: Connection) -> Mailbox:
        """A copy for a connection."""
        bound = copy(self)
        bound.connection = connection
        return bound

    def Node(  # noqa: N802 -- Kombu's name
        self,
        hostname: str | None = None,
        state: Any = None,
        channel: Channel | Connection | None = None,
        handlers: dict[str, Callable[..., Any]] | None = None,
    ) -> Node:
        """A node of it, called after this computer unless a name is given."""
        return self.node_cls(hostname or socket.gethostname(), state, channel, handlers, self)

    # -- calling

    def call(
        self,
        destination: list[str] | tuple[str, ...],
        command: str,
        kwargs: Mapping[str, Any] | None = None,
        timeout: float | None = None,
        callback: Callable[[Any], object] | None = None,
        channel: Channel | None = None,
    ) -> list[Any]:
        """Call a command of some nodes, and return their answers: `[{node: result}, …]`.

        `timeout` is how long to wait for each further one; `callback` gets each at once.
        """
        return self._broadcast(
            command, kwargs, destination, True, timeout, callback=callback, channel=channel
        )

    def multi_call(
        self,
        command: str,
        kwargs: Mapping[str, Any] | None = None,
        timeout: float | None = 1,
        limit: int | None = None,
        callback: Callable[[Any], object] | None = None,
        channel: Channel | None = None,
    ) -> list[Any]:
        """The same of all nodes, until `limit` have answered, or no more do."""
        return self._broadcast(command, kwargs, None, True, timeout, limit, callback, channel)

    def cast(
        self,
        destination: list[str] | tuple[str, ...],
        command: str,
        kwargs: Mapping[str, Any] | None = None,
    ) -> None:
        """Call a command of some nodes without waiting for answers."""
        self._broadcast(command, kwargs, destination)

    def abcast(self, command: str, kwargs: Mapping[str, Any] | None = None) -> None:
        """Call a command of all nodes without waiting for answers."""
        self._broadcast(command, kwargs)

    def _broadcast(  # noqa: PLR0913 -- Kombu's signature, which its users call
        self,
        command: str,
        arguments: Mapping[str, Any] | None = None,
        destination: list[str] | tuple[str, ...] | None = None,
        reply: bool = False,
        timeout: float | None = 1,
        limit: int | None = None,
        callback: Callable[[Any], object] | None = None,
        channel: Channel | None = None,
        serializer: str | None = None,
        pattern: str | None = None,
        matcher: str | None = None,
    ) -> list[Any]:
        """Call the nodes that are named, or whose names fit a pattern (see `matcher`), or all."""
        if not isinstance(destination, list | tuple | type(None)):
            raise ValueError(f"destination is {destination!r}, not a list of names")
        chan = channel or self._connection().default_channel
        command_body = {
            "method": command, "arguments": dict(arguments or {}), "destination": destination,
            "pattern": pattern, "matcher": matcher,
        }  # fmt: skip
        headers = {
            "clock": self.clock.forward(),
            "expires": time.time() + timeout if timeout else 0,
        }
        ticket = uuid()
        queue = self.reply_queue.bind(chan)
        if reply:
            maybe_declare(queue)
            to = {"exchange": self.reply_exchange.name, "routing_key": queue.routing_key}
            command_body |= {"ticket": ticket, "reply_to": to}
        self._publish(command_body, self.exchange, "", headers, chan, serializer)
        if not reply:
            return []
        return self._collect(queue, ticket, limit or len(destination or ()), timeout, callback)

    def _collect(
        self,
        queue: Queue,
        ticket: str,
        limit: int,
        timeout: float | None,
        callback: Callable[[Any], object] | None,
    ) -> list[Any]:
        """The answers to a call, which come to a queue. A `limit` of 0 means any number."""
        answers = self.unclaimed[ticket]

        def take(body: Any, message: Message) -> None:
            self.clock.adjust(message.headers.get("clock") or 0)
            whose = message.headers.get("ticket") or ticket
            if whose in self.unclaimed:  # else its call has ended
                self.unclaimed[whose].append(body)
            if whose == ticket and callback is not None:
                callback(body)

        try:
            with consumers.Consumer(
                queue.channel, [queue], callbacks=[take], accept=self.accept, no_ack=True
            ):
                while not limit or len(answers) < limit:
                    self._connection().drain_events(timeout=timeout)
        except TimeoutError:
            pass
        finally:
            del self.unclaimed[ticket]
        return answers

    # -- what it is made of

    @property
    def oid(self) -> str:
        """What answers come by: an id of this mailbox in this thread."""
        return oid_from(self)

    def get_queue(self, hostname: str) -> Queue:
        """The queue of a node's commands."""
        return self._queue(
            f"{hostname}.{self.namespace}.pidbox", self.exchange, "", self.queue_expires,
            self.queue_ttl,
        )  # fmt: skip

    def get_reply_queue(self) -> Queue:
        """The queue of the answers to calls from here."""
        return self._queue(
            f"{self.oid}.{self.reply_exchange.name}", self.reply_exchange, self.oid,
            self.reply_queue_expires, self.reply_queue_ttl,
        )  # fmt: skip

    @property
    def reply_queue(self) -> Queue:
        """The same as `get_reply_queue`."""
        return self.get_reply_queue()

    def _queue(
        self, name: str, exchange: Exchange, key: str, expires: float | None, ttl: float | None
    ) -> Queue:
        return Queue(
            name, exchange, key, durable=self.queue_durable, exclusive=self.queue_exclusive,
            auto_delete=not self.queue_durable, expires=expires, message_ttl=ttl,
        )  # fmt: skip

    @property
    def producer_pool(self) -> Any:
        """What it was given, called if it is a `lazy`."""
        return maybe_evaluate(self._producer_pool)

    @contextmanager
    def producer_or_acquire(
        self, producer: Producer | None = None, channel: Channel | Connection | None = None
    ) -> Iterator[Producer]:
        """The producer, or one of the pool, or a new one."""
        pool = self.producer_pool
        if producer is not None:
            yield producer
        elif pool:
            with pool.acquire() as lent:
                yield lent
        else:
            yield Producer(channel, auto_declare=False)

    def send_reply(
        self,
        reply: Any,
        exchange: str,
        routing_key: str,
        ticket: str | None,
        channel: Channel | Connection | None = None,
        **options: Any,
    ) -> None:
        """Publish a node's answer."""
        headers = {"ticket": ticket, "clock": self.clock.forward()}
        to = self._exchange(exchange)
        self._publish(reply, to, routing_key, headers, channel or self._connection(), **options)

    def _publish(
        self,
        body: Any,
        exchange: Exchange,
        routing_key: str,
        headers: dict[str, Any],
        channel: Channel | Connection,
        serializer: str | None = None,
        **options: Any,
    ) -> None:
        with self.producer_or_acquire(channel=channel) as producer:
            producer.publish(
                body, routing_key, exchange=exchange, declare=[exchange], headers=headers,
                serializer=serializer or self.serializer, retry=True, **options,
            )  # fmt: skip

    def _connection(self) -> Connection:
        if self.connection is None:
            raise TypeError("this mailbox has no connection: call mailbox(connection)")
        return self.connection
