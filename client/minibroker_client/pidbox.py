"""Remote control of processes through mailboxes, by broadcast or by node name.

Each process listens with a `Node` that has command handlers. Any process can call those commands
through a `Mailbox` with the same namespace. The message format is that of Kombu's `pidbox`, so
either side may be a Kombu program or a Celery worker.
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

from minibroker.common.signals import reraise_interrupt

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
from .transport.deadlines import ReplyDeadline
from .utils.functional import maybe_evaluate, reprcall

__all__ = ["Mailbox", "Node"]

REPLY_QUEUE_EXPIRES = 10.0
LOCKED = 405
logger = logging.getLogger(__name__)


class Node:
    """A process that listens for commands on a mailbox. Create one with `Mailbox.Node`.

    A handler is called as `handler(state, **arguments)`. Its name is the command name.
    """

    def __init__(
        self,
        hostname: str,
        state: Any = None,
        channel: Channel | Connection | None = None,
        handlers: dict[str, Callable[..., Any]] | None = None,
        mailbox: Mailbox | None = None,
    ) -> None:
        """Create a node that is addressed as `hostname` and passes `state` to each handler."""
        if mailbox is None:
            raise TypeError("a node requires a mailbox: create it with mailbox.Node(name)")
        self.hostname = hostname
        self.state = state
        self.channel = channel
        self.handlers = {} if handlers is None else handlers
        self.mailbox = mailbox
        self.adjust_clock = mailbox.clock.adjust

    def handler(self, fun: Callable[..., Any]) -> Callable[..., Any]:
        """Register a function as the handler of the command with its name. Use as a decorator."""
        self.handlers[fun.__name__] = fun
        return fun

    def Consumer(  # noqa: N802 -- Kombu's name
        self,
        channel: Channel | Connection | None = None,
        no_ack: bool = True,
        accept: Iterable[str] | None = None,
        **options: Any,
    ) -> consumers.Consumer:
        """Create a consumer for the node's command queue.

        Raises:
            InconsistencyError: Another node with the same name is already listening.
        """
        queue = self.mailbox.get_queue(self.hostname)
        queue.on_declared = self._warn_if_name_in_use
        channel = channel or self.channel or self.mailbox.connection
        accept = self.mailbox.accept if accept is None else accept
        try:
            return consumers.Consumer(channel, [queue], no_ack=no_ack, accept=accept, **options)
        except Exception as error:
            if getattr(error, "code", 0) != LOCKED:
                raise
            raise InconsistencyError(self._duplicate_name_message()) from error

    def _warn_if_name_in_use(self, _: str, __: int, consumers: int) -> None:
        if consumers:
            logger.warning(self._duplicate_name_message())

    def _duplicate_name_message(self) -> str:
        return (
            f"a node named {self.hostname!r} is already listening on mailbox "
            f"{self.mailbox.namespace!r}: stop it, or give each node a unique name"
        )

    def listen(
        self,
        channel: Channel | Connection | None = None,
        callback: Callable[[Any, Message], object] | None = None,
    ) -> consumers.Consumer:
        """Start consuming commands and return the consumer. Commands run during `drain_events`."""
        consumer = self.Consumer(
            channel,
            callbacks=[callback or self.handle_message],
            on_decode_error=self.on_decode_error,
        )
        consumer.consume()
        return consumer

    def on_decode_error(self, message: Message, exc: Exception) -> None:
        """Log a command message that cannot be decoded."""
        logger.error("cannot decode a command: %s", exc, exc_info=exc)

    def handle_message(self, body: Mapping[str, Any], message: Message | None = None) -> Any:
        """Run a command if it is addressed to this node, and return the handler's result."""
        if message is not None:
            self.adjust_clock(message.headers.get("clock") or 0)
        if self._is_addressed(body):
            return self.dispatch(**body)
        return None

    dispatch_from_message = handle_message

    def _is_addressed(self, body: Mapping[str, Any]) -> bool:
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
        """Call a command's handler, and publish the result if the caller requested a reply.

        If the handler raises, the error is logged and the result is `{"error": …}`.
        """
        arguments = arguments or {}
        logger.debug("received command: %s", reprcall(method, (), arguments))
        try:
            reply = (self.handle_call if reply_to else self.handle_cast)(method, arguments)
        except Exception as error:
            reraise_interrupt()
            logger.exception("the command %r failed", method)
            reply = {"error": repr(error)}
        if reply_to:
            self.reply(
                {self.hostname: reply}, reply_to["exchange"], reply_to["routing_key"], ticket
            )
        return reply

    def handle(self, method: str, arguments: Mapping[str, Any] | None = None) -> Any:
        """Call the handler for `method` and return its result. Raises `KeyError` if
        there is none.
        """
        return self.handlers[method](self.state, **(arguments or {}))

    def handle_call(self, method: str, arguments: Mapping[str, Any]) -> Any:
        """Handle a command that expects a reply. Subclasses may override this method."""
        return self.handle(method, arguments)

    def handle_cast(self, method: str, arguments: Mapping[str, Any]) -> Any:
        """Handle a command that expects no reply. Subclasses may override this method."""
        return self.handle(method, arguments)

    def reply(
        self, data: Any, exchange: str, routing_key: str, ticket: str | None, **kwargs: Any
    ) -> None:
        """Publish a reply. `kwargs` are passed to `Producer.publish`."""
        self.mailbox.send_reply(data, exchange, routing_key, ticket, self.channel, **kwargs)


class Mailbox:
    """A namespace in which nodes receive commands. Call `mailbox(connection)` for a usable copy.

    `type` is the exchange type. `queue_ttl` is the TTL of command messages and `queue_expires` is
    the time after which an unused command queue is deleted, both in seconds. `reply_queue_ttl` and
    `reply_queue_expires` are the equivalents for replies. If `producer_pool` is given, producers
    are acquired from it.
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
        """Create the mailbox.

        Raises:
            ValueError: Queues are both durable and exclusive. An exclusive queue is deleted with
                its connection.
        """
        if queue_durable and queue_exclusive:
            raise ValueError(
                "queue_durable=True requires queue_exclusive=False, because an exclusive queue "
                "is deleted with its connection"
            )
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
        """The replies received for calls in progress, by ticket."""
        self._producer_pool = producer_pool

    @staticmethod
    def _exchange(name: str, type_: str = "direct") -> Exchange:
        return Exchange(name, type=type_, durable=False, delivery_mode="transient")

    def __call__(self, connection: Connection) -> Mailbox:
        """Return a copy of the mailbox that uses `connection`."""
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
        """Create a node for this mailbox. `hostname` defaults to this machine's host name."""
        return self.node_cls(hostname or socket.gethostname(), state, channel, handlers, self)

    # -- Sending commands

    def call(
        self,
        destination: list[str] | tuple[str, ...],
        command: str,
        kwargs: Mapping[str, Any] | None = None,
        timeout: float | None = None,
        callback: Callable[[Any], object] | None = None,
        channel: Channel | None = None,
    ) -> list[Any]:
        """Send a command to the named nodes and return their replies as `[{node: result}, …]`.

        `timeout` is the maximum wait for each reply, in seconds. `callback` is called with each
        reply as it arrives.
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
        """Send a command to all nodes and return their replies as `[{node: result}, …]`.

        Collection stops after `limit` replies, or when none arrives for `timeout` seconds.
        """
        return self._broadcast(command, kwargs, None, True, timeout, limit, callback, channel)

    def cast(
        self,
        destination: list[str] | tuple[str, ...],
        command: str,
        kwargs: Mapping[str, Any] | None = None,
    ) -> None:
        """Send a command to the named nodes without waiting for replies."""
        self._broadcast(command, kwargs, destination)

    def abcast(self, command: str, kwargs: Mapping[str, Any] | None = None) -> None:
        """Send a command to all nodes without waiting for replies."""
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
        """Send a command to the nodes in `destination`, the nodes that match `pattern`, or all."""
        if not isinstance(destination, list | tuple | type(None)):
            raise ValueError(f"destination must be a list of node names, got {destination!r}")
        deadline = ReplyDeadline(timeout if reply else None)
        with deadline:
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
            with deadline:
                maybe_declare(queue)
            to = {"exchange": self.reply_exchange.name, "routing_key": queue.routing_key}
            command_body |= {"ticket": ticket, "reply_to": to}
        with deadline:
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
        """Collect the replies for `ticket` from the reply queue. A `limit` of 0 means no limit."""
        replies = self.unclaimed[ticket]

        def take(body: Any, message: Message) -> None:
            self.clock.adjust(message.headers.get("clock") or 0)
            whose = message.headers.get("ticket") or ticket
            if whose in self.unclaimed:  # Otherwise the call has already finished.
                self.unclaimed[whose].append(body)
            if whose == ticket and callback is not None:
                callback(body)

        try:
            with (
                ReplyDeadline(timeout),
                consumers.Consumer(
                    queue.channel, [queue], callbacks=[take], accept=self.accept, no_ack=True
                ),
                ReplyDeadline(None),
            ):
                while not limit or len(replies) < limit:
                    self._connection().drain_events(timeout=timeout)
        except TimeoutError:
            reraise_interrupt()
        finally:
            del self.unclaimed[ticket]
        return replies

    # -- Queues and producers

    @property
    def oid(self) -> str:
        """The routing key for replies, which is unique to this mailbox and thread."""
        return oid_from(self)

    def get_queue(self, hostname: str) -> Queue:
        """Return the command queue of the node named `hostname`."""
        return self._queue(
            f"{hostname}.{self.namespace}.pidbox", self.exchange, "", self.queue_expires,
            self.queue_ttl,
        )  # fmt: skip

    def get_reply_queue(self) -> Queue:
        """Return the queue that receives the replies to this mailbox's calls."""
        return self._queue(
            f"{self.oid}.{self.reply_exchange.name}", self.reply_exchange, self.oid,
            self.reply_queue_expires, self.reply_queue_ttl,
        )  # fmt: skip

    @property
    def reply_queue(self) -> Queue:
        """The queue that receives the replies to this mailbox's calls."""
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
        """The producer pool, evaluated first if it was given as a `lazy`."""
        return maybe_evaluate(self._producer_pool)

    @contextmanager
    def producer_or_acquire(
        self, producer: Producer | None = None, channel: Channel | Connection | None = None
    ) -> Iterator[Producer]:
        """Yield `producer` if given, or else a pooled or new producer, as a context manager."""
        pool = self.producer_pool
        if producer is not None:
            yield producer
        elif pool:
            with pool.acquire() as pooled:
                yield pooled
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
        """Publish a node's reply to the call identified by `ticket`."""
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
