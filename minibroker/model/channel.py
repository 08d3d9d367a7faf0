"""The broker side of an AMQP channel, independent of any wire protocol."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import chain, takewhile
from operator import attrgetter, countOf, ge
from typing import TYPE_CHECKING, NamedTuple

from ..common.advice import warn_user
from ..common.control_traffic import is_control_exchange
from ..common.jobs import PRODUCER
from ..errors import (
    AMQPError,
    ChannelInvalid,
    InternalError,
    NoRoute,
    NotAllowed,
    NotFound,
    NotImplementedByBroker,
    PreconditionFailed,
)
from ..wire.amqp import encode_properties, encode_properties_cached, encode_table
from ..wire.amqp.encoded_properties import EncodedProperties
from ..wire.fields import Table, copy_table
from ..wire.properties import PLAIN, PSEUDO_QUEUE, USUAL_MODES, Properties
from . import credit
from .access import AnswerPending, ResourceKind
from .ack_timeouts import AckTimeouts, ack_timeout_for
from .admission import PublishDeferred, wait_until_admitted
from .arguments import QueueDeclaration, parse_consumer, parse_name_prefix
from .commits import Commit
from .connection_prefetch import ConnectionPrefetch
from .declare import check_name, normalize_name
from .direct_reply import ReplyQueue, counts_as_routed
from .events import Cancelled, ChannelClosed, Confirmed, Returned
from .eviction import settle_evicted
from .exchanges import ExchangeDeclaration
from .global_prefetch import GlobalPrefetch
from .journal import ChannelJournal
from .limits import check_size
from .message import Message, build_message, refused_message
from .naming import receiver_of
from .observers import PublishObserver
from .profile import with_profile_hint
from .queues import BaseQueue, Consumer, Entry
from .queues.entry import new
from .queues.quorum import QuorumQueue
from .queues.restrictions import check_consumer, check_get, check_reject
from .routing import HELD
from .settlement import Settlement, group_by_consumer
from .statistics import publish_outcomes
from .transaction import Destinations, Transaction

if TYPE_CHECKING:
    from .connection import Connection

SERVER_NAMED_PREFIX = "amq.gen-"
"""The prefix of server-named queues."""

_channel_turn = attrgetter("channel_turn")
_consumer = attrgetter("consumer")
_queue = attrgetter("queue")


class DeclareOk(NamedTuple):
    """The result of `declare_queue`: the queue's name, ready message count and consumer count."""

    queue: str
    message_count: int
    consumer_count: int


class GetOk(NamedTuple):
    """The result of `get`: an entry and the number of messages that are still ready."""

    entry: Entry
    message_count: int

    @property
    def delivery(self) -> Entry:
        """The entry, under the name that the client's transports use."""
        return self.entry


class Channel:
    """An AMQP channel on the broker, with one method per AMQP operation.

    Open one with `connection.channel()`. Channels are thread-safe: every call acquires the broker
    lock. An error leaves the channel open and unchanged. Closing it, as AMQP requires, is up to the
    server or transport that acts for the client. On a closed channel, operations raise
    `ChannelInvalid`.

    Args:
        connection: The connection that owns the channel.
        number: The channel number within the connection.

    Example:
        ```python
        from minibroker import Broker

        with Broker() as broker:
            channel = broker.connect().channel()
            channel.declare_queue("jobs", durable=True)
            channel.publish("", "jobs", b"hello")
            entry, _ = channel.get("jobs")
            channel.ack(entry.tag)
            assert entry.message.body == b"hello"
        ```
    """

    # An instance dict with more than 30 keys would slow publish, deliver and ack by 9 %.
    __slots__ = (
        "_confirm_mode",
        "_dropped",
        "_evicted",
        "_fast_path",
        "_first_tag_at_rebuild",
        "_gets",
        "_had_consumers",
        "_has_published",
        "_inspects_acks",
        "_last_queue",
        "_last_tag",
        "_on_publish",
        "_pending_suffix",
        "_prefetch",
        "_published",
        "_reply_queue",
        "_returned",
        "_role",
        "_skipped_slots",
        "_tracks_deliveries",
        "_transaction",
        "_unacked",
        "closed",
        "connection",
        "consumers",
        "defers_publishes",
        "exchanges",
        "flow_control",
        "get_no_ack",
        "global_prefetch",
        "journal",
        "lock",
        "max_fast_size",
        "max_message_size",
        "number",
        "source",
        "timeouts",
        "vhost",
    )

    def __init__(self, connection: Connection, number: int) -> None:
        self.connection = connection
        self.number = number
        self.vhost = vhost = connection.vhost
        self.lock = vhost.lock  # the hot path avoids `with`, which costs 75 ns more (CPython 3.11)
        self.exchanges = vhost.exchanges
        self.flow_control = vhost.flow_control
        self.journal: ChannelJournal | None = vhost.journal
        self.max_message_size = vhost.profile.max_message_size
        self.closed = False
        self._confirm_mode = False
        """Whether the channel is in confirm mode."""
        self._has_published = False
        """Whether the channel has published. The first publish takes the slow path
        and sets this.
        """
        self._published = 0
        """The last publish sequence number, which counts messages published in confirm mode."""
        self._returned = 0
        """The number of unroutable messages that were returned to the publisher."""
        self._dropped = 0
        """The number of unroutable messages that were dropped."""
        self._transaction: Transaction | None = None
        """The current transaction, or None if the channel is not transactional."""
        self._inspects_acks = connection._prefetch is not None
        """Whether an ack may affect a transaction, a `ConnectionPrefetch` or quorum `Holders`."""
        self._last_queue = ""
        """The most recently declared queue, which an empty queue name refers to."""
        self._last_tag = 0
        """The last delivery tag."""
        self.source: BaseQueue | None = None
        """The queue that `get` last read from, cached for the next call."""
        self._gets = 0
        """The number of `get` deliveries. `get_no_ack` counts the auto-ack ones among them."""
        self.get_no_ack = 0
        self._had_consumers = False, False
        """Whether the channel ever had a manual-ack consumer, and an auto-ack consumer."""
        self._unacked: dict[int, Entry] = {}
        """Unacked entries by delivery tag, in ascending order."""
        self._first_tag_at_rebuild = 0
        """The lowest tag in `_unacked` when the dict was last rebuilt."""
        self._evicted: dict[int, Consumer] = {}
        """The deliveries that `drop_oldest` has taken, and that the bridge has yet to settle."""
        self._skipped_slots = 0
        """Empty dict slots skipped by searches since then; see `_compact_unacked`."""
        self.consumers: dict[str, Consumer] = {}
        self._prefetch = 0
        """The prefetch count for new consumers. 0 means unlimited."""
        self.global_prefetch = GlobalPrefetch()
        self._reply_queue: ReplyQueue | None = None
        """The channel's direct reply-to address, if it has one."""
        self.timeouts = AckTimeouts()
        self._tracks_deliveries: bool | ConnectionPrefetch = True
        """Whether queues must call `_track_delivery` for each manual-ack delivery. It is the
        connection's limit if only that requires the call.
        """
        self._fast_path = False
        """Whether `publish` may use the fast path. One flag replaces several separate checks."""
        self.max_fast_size = 0
        """The largest body for the fast path, which checks neither limits nor disk space."""
        self.defers_publishes = False
        """Whether the channel's server handles `PublishDeferred`."""
        self._pending_suffix = ""
        """The generated part of the queue name that a service is being asked about."""
        self._role = PRODUCER
        """The role that a network client has given the message that is being published."""
        self._on_publish: PublishObserver | None = None
        """Reports publishes to the message history, once the channel has published."""

    def _update_fast_path(self) -> None:
        """Recompute `_fast_path` and `_on_publish` after a change to the state they depend on."""
        usual = self._transaction is None and self.connection.access.may_publish_anywhere
        self._fast_path = usual and self._has_published and not self.closed
        self.max_fast_size = self.max_message_size
        if self.journal is not None:
            self.max_fast_size = min(self.max_message_size, self.journal.large_size)
        if self._has_published and self.vhost.observer is not None:
            self._on_publish = self.vhost.observer.for_publisher(self)

    @property
    def _is_in_memory(self) -> bool:
        """Whether the channel has neither a socket nor a journal, so messages are never encoded."""
        return self.journal is None and self.connection._is_local

    def _ensure_open(self) -> None:
        """Raise `ChannelInvalid` (504) if the channel is closed."""
        if self.closed:
            raise ChannelInvalid("the channel is closed")

    # -- Declaring, binding and deleting (validated in `declare.py`)

    def declare_exchange(  # noqa: PLR0913 -- the fields of exchange.declare
        self,
        name: str,
        type: str = "direct",  # noqa: A002 -- AMQP's field name
        *,
        passive: bool = False,
        durable: bool = False,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Table | None = None,
    ) -> None:
        """Create an exchange, or verify that an equivalent one exists (`exchange.declare`).

        Args:
            name: The exchange name: at most 255 bytes of UTF-8, not starting with `amq.`.
            type: `direct`, `fanout`, `topic`, `headers`, `x-consistent-hash` or
                `x-delayed-message`. Newer profiles add `x-local-random` and `x-modulus-hash`.
            passive: Only check that the exchange exists.
            durable: Keep the exchange across restarts of a broker with a data directory.
            auto_delete: Delete the exchange when its last binding is removed.
            internal: Accept messages only from other exchanges, not from clients.
            arguments: `alternate-exchange` and any arguments of the exchange type.

        Raises:
            NotFound: `passive` is set and the exchange does not exist.
            PreconditionFailed: The exchange exists with different settings, or the arguments are
                invalid.
            AccessRefused: The name is reserved, or the user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            self.vhost.declarations.declare_exchange(
                ExchangeDeclaration(name, type, durable, auto_delete, internal, arguments or {}),
                self.connection,
                passive,
            )

    def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        """Delete an exchange (`exchange.delete`). A missing exchange is not an error.

        Args:
            name: The exchange name.
            if_unused: Delete the exchange only if it is not the source of any binding.

        Raises:
            PreconditionFailed: `if_unused` is set and the exchange has bindings.
            AccessRefused: The exchange is predeclared, or the user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            self.vhost.declarations.delete_exchange(name, self.connection, if_unused)

    def declare_queue(
        self,
        name: str = "",
        *,
        passive: bool = False,
        durable: bool = False,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: Table | None = None,
    ) -> DeclareOk:
        """Create a queue, or verify that an equivalent one exists (`queue.declare`).

        Args:
            name: The queue name, at most 255 bytes of UTF-8. If empty, the broker generates one.
            passive: Only check that the queue exists.
            durable: Keep the queue across restarts of a broker with a data directory.
            exclusive: Restrict the queue to this connection, and delete it when that closes.
            auto_delete: Delete the queue when its last consumer is cancelled.
            arguments: RabbitMQ's optional queue arguments, such as `x-message-ttl`.

        Returns:
            A named tuple of `queue`, `message_count` and `consumer_count`.

        Raises:
            NotFound: `passive` is set and the queue does not exist.
            PreconditionFailed: The queue exists with different settings, or the arguments are
                invalid.
            ResourceLocked: The queue is exclusive to another connection.
            AccessRefused: The name is reserved, or the user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            name = normalize_name("queue name", name)
            server_named, suffix = not name and not passive, ""
            declaration = QueueDeclaration(
                name,
                durable=durable,
                exclusive=exclusive,
                auto_delete=auto_delete,
                arguments=arguments or {},
                vhost=self.vhost.name,
                server_named=server_named,
            )
            if server_named:
                prefix = parse_name_prefix(declaration, self.vhost.profile)
                suffix = self._pending_suffix or self.vhost.broker.unique_name()
                declaration.name = (prefix or SERVER_NAMED_PREFIX) + suffix
                self._pending_suffix = ""
            try:
                queue = self.vhost.declarations.declare_queue(declaration, self.connection, passive)
            except AnswerPending:
                self._pending_suffix = suffix
                raise
            self._last_queue = declaration.name
            if queue is None:
                return DeclareOk(declaration.name, 0, 1)
            consumers = len(queue.consumers)
            if type(queue) is QuorumQueue:
                consumers = queue.holders.count(queue)
            return DeclareOk(queue.name, queue.message_count, consumers)

    def _resolve_queue_name(self, name: str) -> str:
        """Return `name`, or the queue last declared on this channel if `name` is empty."""
        if name:
            return name
        if not self._last_queue:
            raise NotFound("no previously declared queue")
        return self._last_queue

    def delete_queue(self, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
        """Delete a queue (`queue.delete`). A missing queue is not an error.

        Args:
            name: The queue name. Empty means the queue last declared on this channel.
            if_unused: Delete the queue only if it has no consumers.
            if_empty: Delete the queue only if it has no ready messages.

        Returns:
            The number of ready messages that were deleted; 0 for a missing queue or a stream.

        Raises:
            PreconditionFailed: The `if_unused` or `if_empty` condition does not hold.
            NotImplementedByBroker: Either condition is set for a quorum queue.
            ResourceLocked: The queue is exclusive to another connection.
            AccessRefused: The user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            return self.vhost.declarations.delete_queue(
                self._resolve_queue_name(name), self.connection, if_unused, if_empty
            )

    def purge_queue(self, name: str) -> int:
        """Remove all ready messages from a queue (`queue.purge`). Unacked messages remain.

        Args:
            name: The queue name. Empty means the queue last declared on this channel.

        Returns:
            The number of messages removed.

        Raises:
            NotFound: The queue does not exist.
            NotImplementedByBroker: The queue is a stream.
            ResourceLocked: The queue is exclusive to another connection.
            AccessRefused: The user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            return self.vhost.declarations.purge_queue(
                self._resolve_queue_name(name), self.connection
            )

    def bind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Table | None = None
    ) -> None:
        """Bind a queue to an exchange (`queue.bind`). Repeating a binding has no effect.

        Args:
            queue: The queue name. Empty means the queue last declared on this channel.
            exchange: The exchange name.
            routing_key: The binding key. If it and `queue` are both empty, the queue's name is
                used.
            arguments: Binding arguments, such as the headers to match in a headers exchange.

        Raises:
            NotFound: The queue or the exchange does not exist.
            PreconditionFailed: The key or the arguments are invalid for the exchange type.
            ResourceLocked: The queue is exclusive to another connection.
            AccessRefused: The exchange is the default exchange, or the user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            name = self._resolve_queue_name(queue)
            key = routing_key if queue or routing_key else name
            self._bind("queue", name, exchange, key, arguments or {})

    def unbind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Table | None = None
    ) -> None:
        """Remove a queue binding (`queue.unbind`). A missing binding is not an error.

        Args:
            queue: The queue name. Empty means the queue last declared on this channel.
            exchange: The exchange name.
            routing_key: The binding key. If it and `queue` are both empty, the queue's name is
                used.
            arguments: The arguments that the binding was created with.

        Raises:
            ResourceLocked: The binding exists and the queue is exclusive to another connection.
            AccessRefused: The exchange is the default exchange, or the user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            name = self._resolve_queue_name(queue)
            key = routing_key if queue or routing_key else name
            self.vhost.declarations.unbind(
                "queue", name, exchange, key, arguments or {}, self.connection
            )

    def bind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Table | None = None
    ) -> None:
        """Bind an exchange to another exchange (`exchange.bind`).

        Args:
            destination: The exchange that receives the matching messages.
            source: The exchange that the messages come from.
            routing_key: The binding key.
            arguments: Binding arguments, such as the headers to match in a headers exchange.

        Raises:
            NotFound: One of the exchanges does not exist.
            PreconditionFailed: The key or the arguments are invalid for the source's type.
            AccessRefused: One exchange is the default exchange, or the user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            self._bind("exchange", destination, source, routing_key, arguments or {})

    def _bind(
        self, kind: ResourceKind, destination: str, source: str, key: str, arguments: Table
    ) -> None:
        vhost = self.vhost
        new = vhost.declarations.validate_binding(
            kind, destination, source, key, arguments, self.connection
        )
        vhost.bind(new.source, new.destination, key, new.arguments)

    def unbind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Table | None = None
    ) -> None:
        """Remove a binding between exchanges (`exchange.unbind`). A missing one is not an error.

        Args:
            destination: The binding's destination exchange.
            source: The binding's source exchange.
            routing_key: The binding key.
            arguments: The arguments that the binding was created with.

        Raises:
            AccessRefused: One exchange is the default exchange, or the user lacks permission.
        """
        with self.lock:
            self._ensure_open()
            self.vhost.declarations.unbind(
                "exchange", destination, source, routing_key, arguments or {}, self.connection
            )

    # -- Publishing

    def confirm_select(self) -> None:
        """Enable publisher confirms (`confirm.select`).

        Every later publish is answered by a `Confirmed` event on the connection.

        Raises:
            PreconditionFailed: The channel is transactional.
        """
        with self.lock:
            self._ensure_open()
            if self._transaction is not None:
                raise PreconditionFailed("cannot switch from tx to confirm mode")
            self._confirm_mode = True
            self._update_fast_path()

    def publish(  # noqa: C901, PLR0912, PLR0913 -- the hot path; the fields of basic.publish
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties = PLAIN,
        mandatory: bool = False,
        timeout: float | None = None,
        immediate: bool = False,
    ) -> int:
        """Publish a message (`basic.publish`).

        Args:
            exchange: The exchange name. Empty means the default exchange.
            routing_key: The routing key, at most 255 bytes of UTF-8.
            body: The message body, at most `Profile.max_message_size` bytes.
            properties: The message properties. The message shares them, so do not modify them
                afterwards.
            mandatory: Return the message in a `Returned` event if it is unroutable.
            timeout: Maximum time to wait while publishers are blocked, in seconds. `None` uses the
                broker's `blocked_timeout`.
            immediate: Not supported, as in RabbitMQ.

        Returns:
            The publish sequence number in confirm mode, otherwise 0.

        Raises:
            NotFound: The exchange does not exist.
            AccessRefused: The exchange is internal, or the user lacks permission.
            PreconditionFailed: The body is too large; `expiration`, `user_id` or the `CC` or
                `BCC` header is invalid; or the channel is transactional and open transactions have
                reached the broker's memory limit.
            PublisherBlocked: Publishers were blocked until the timeout expired. The message was not
                published.
            PublisherRefused: Publishers are blocked for a reason that waiting will not resolve.
            NotImplementedByBroker: `immediate` is set.
            TypeError: The body is not bytes.
        """
        if not self.lock.acquire(False):
            self.vhost.broker.wait_for_lock(self.lock)
        try:
            if self.closed:
                self._ensure_open()
            if not properties.checked:
                properties = _private_properties(self, properties)
            elif type(properties) is EncodedProperties:
                properties.checked = False  # consumers can now modify the headers
            elif properties.headers:
                if self.journal is not None and properties.encoded is None:
                    properties.encoded = encode_properties(properties)
                if properties.reused:
                    properties = _with_own_headers(properties)
                else:
                    properties.checked = False
            if (
                not self._fast_path
                or self.flow_control.blocked
                or properties.inspect
                or immediate
                or type(body) is not bytes
                or len(body) > self.max_fast_size
            ):
                return self._publish_slow_path(
                    exchange, routing_key, body, properties, mandatory, timeout, immediate
                )
            message = new(Message)
            message.exchange = exchange
            message.routing_key = routing_key
            message.properties = properties
            message.body = body
            message.position = 0
            to = self.exchanges.get(exchange)
            if to is not None and (queues := to.route_cache.get(routing_key)) is not None:
                to.published += 1
            else:
                queues = self._route(message)
            if (on_publish := self._on_publish) is not None:
                on_publish(message, queues, mandatory)
            if self._confirm_mode:
                return self._publish_confirmed(message, queues, mandatory)
            if len(queues) == 1:
                queues[0].push(message)
            else:
                self._enqueue_or_return(message, queues, mandatory)
            return 0
        finally:
            self.lock.release()

    def _publish_confirmed(
        self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool
    ) -> int:
        """Enqueue a message and confirm it, either immediately or once it is on disk.

        A `Connection._channel_type` whose queues are stored elsewhere overrides this method. It
        must advance `_published`, call `_enqueue_or_return`, and eventually send `Confirmed`.
        """
        self._published = tag = self._published + 1
        if len(queues) == 1:
            accepted = queues[0].push(message)
        else:
            accepted = self._enqueue_or_return(message, queues, mandatory)
        journal = self.journal
        if journal is not None and accepted and (message.position or _any_stores_transient(queues)):
            first = not journal.confirms
            journal.confirms[self] = tag
            if first:
                journal.committer.notify_work()
        else:
            connection = self.connection  # `Connection._send`, inlined to save a call per message
            connection.delivery_queue.append(Confirmed(self, tag, False, accepted))
            if connection._needs_wakeup:
                connection._wake()
        return tag

    def _publish_slow_path(  # noqa: PLR0913 -- the parameters of publish
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool,
        timeout: float | None,
        immediate: bool,
    ) -> int:
        self._ensure_open()
        if not isinstance(body, (bytes, bytearray, memoryview)):
            raise TypeError(f"body must be bytes, not {type(body).__name__}")
        try:
            if self.flow_control.blocked or (
                self.journal is not None and (self._transaction or len(body) > self.max_fast_size)
            ):
                # An oversized message is rejected below, so it must not wait for space.
                size = len(body) if len(body) <= self.max_message_size else 0
                wait_until_admitted(self, exchange, routing_key, properties, size, timeout)
                self._ensure_open()  # waiting releases the lock
            if immediate:
                raise NotImplementedByBroker("immediate=true")
            message = validate_publish(self, exchange, routing_key, properties, bytes(body))
            if not self._has_published:
                self._has_published = True
                self._update_fast_path()
            if self.journal is not None:
                encode_properties_cached(message.properties)
            if self._transaction is not None:
                self._transaction.publish(message, mandatory)
                self.exchanges[exchange].published += 1
                return 0
        except (PublishDeferred, AnswerPending) as deferred:
            arguments = exchange, routing_key, body, properties, mandatory
            deferred.retry = partial(self._publish_slow_path, *arguments, immediate=immediate)
            raise
        except AMQPError as error:
            self._report_refusal(error, exchange, routing_key, properties, body)
            raise
        self.exchanges[exchange].published += 1
        queues = self.vhost.router.route(self.exchanges[exchange], message)
        return self._report_and_enqueue(message, queues, mandatory)

    def _report_refusal(
        self,
        error: AMQPError,
        exchange: str,
        routing_key: str,
        properties: Properties,
        body: bytes | int,
    ) -> None:
        """Report a message that `error` refuses. `body` is only a size if it was not received."""
        error._refused_exchange = exchange
        if self.vhost.observer is None or self.closed:
            return
        size = body if isinstance(body, int) else len(body)
        content = b"" if isinstance(body, int) or size > self.max_message_size else bytes(body)
        message = refused_message(exchange, routing_key, properties, content)
        self.vhost.observer.on_refuse(self, message, size, error)

    def _report_and_enqueue(
        self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool
    ) -> int:
        """Enqueue a validated, routed message. Returns the sequence number, like `publish`."""
        self._report_publish(message, queues, mandatory)
        return self._enqueue(message, queues, mandatory)

    def _report_publish(
        self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool
    ) -> None:
        if self.vhost.observer is not None:
            on_publish = self._on_publish or self.vhost.observer.for_publisher(self)
            on_publish(message, queues, mandatory)

    def _enqueue(self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool) -> int:
        if self._confirm_mode:
            return self._publish_confirmed(message, queues, mandatory)
        self._enqueue_or_return(message, queues, mandatory)
        return 0

    def _enqueue_or_return(
        self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool
    ) -> bool:
        """Push a message to all queues, or return or drop it if it is unroutable.

        Returns False if a queue rejected the message.
        """
        exchange = self.exchanges.get(message.exchange)  # may be deleted before a commit
        if exchange is not None:
            exchange.extra_copies += len(queues) - 1
        if not queues and queues is not HELD:
            if mandatory and not counts_as_routed(message, self.vhost):
                self._returned += 1
                returned = Returned(self, message, NoRoute.reply_code, NoRoute.reply_name)
                if self.vhost.observer is not None:
                    self.vhost.observer.on_return(message)
                self.connection._send(returned)
            else:
                self._dropped += 1
                if is_control_exchange(message.exchange):
                    self.vhost.control_dropped += 1
        return self.vhost.dead_letters.deliver(message, queues)

    def _route(self, message: Message) -> tuple[BaseQueue, ...]:
        """Validate and route a message that missed the route cache."""
        try:
            check_name("routing key", message.routing_key)
            self.connection.access.check("write", "exchange", message.exchange)
            self.vhost.declarations.check_publishable(message.exchange)
        except AMQPError as error:
            content = message.properties, message.body
            self._report_refusal(error, message.exchange, message.routing_key, *content)
            raise
        exchange = self.exchanges[message.exchange]
        exchange.published += 1
        return self.vhost.router.route(exchange, message)

    def _on_written(self, tag: int, ok: bool) -> None:
        """Confirm all messages up to `tag` after a disk write, or nack them if the write failed."""
        if not self.closed:
            self.connection._send(Confirmed(self, tag, True, ok))

    # -- Transactions (see `commits.py`)

    def tx_select(self) -> None:
        """Make the channel transactional (`tx.select`).

        From now on, publishes, acks and rejections take effect only at `tx_commit`.

        Raises:
            PreconditionFailed: The channel is in confirm mode.
        """
        with self.lock:
            self._ensure_open()
            if self._confirm_mode:
                raise PreconditionFailed("cannot switch from confirm to tx mode")
            if self._transaction is None:
                self._transaction = Transaction(self.vhost)
            self._inspects_acks = True
            self._update_fast_path()

    def tx_commit(self) -> None:
        """Commit the current transaction and start a new one (`tx.commit`).

        The messages are published first, then the acks and rejections are applied. `Returned`
        events for unroutable mandatory messages are queued on the connection before this method
        returns. If the broker has a data directory and syncs always, the whole transaction is on
        disk by then.

        Raises:
            PreconditionFailed: The channel is not transactional, or a full queue rejected one of
                the messages. In the second case the rest of the transaction is still committed, as
                in RabbitMQ's `rabbit_channel`.
            InternalError: The transaction could not be written to disk. It may or may not be
                written later.
        """
        commit = self._begin_commit()
        commits = self.vhost.broker.atomic_jobs
        self.connection._run_to_completion(lambda: not commit.done and commits.step())
        with self.lock:
            while not commit.done:  # this connection cannot wait, so finish under the lock
                commits.step()
        if self.journal is not None:
            self.journal.committer.wait()
        if commit.error is not None:
            raise commit.error

    def _begin_commit(self, send_event: bool = False) -> Commit:
        """Start committing the current transaction without waiting for the result.

        With `send_event`, a `Committed` event reports the result. Raises `PreconditionFailed` if
        the channel is not transactional.
        """
        with self.lock:
            self._ensure_open()
            commit = Commit(self, self._begin_transaction(), send_event)
            self.vhost.broker.atomic_jobs.add(commit)
            return commit

    def tx_rollback(self) -> None:
        """Discard the current transaction and start a new one (`tx.rollback`).

        Its messages are not published. Deliveries that it acked or rejected are unacked again.

        Raises:
            PreconditionFailed: The channel is not transactional.
        """
        with self.lock:
            self._ensure_open()
            ended = self._begin_transaction()
            ended.release_memory()
            self._restore_unacked(ended.settled)
            for settlement in ended.settled:
                for entry in settlement.entries:
                    self._watch_timeouts(entry)

    def _begin_transaction(self) -> Transaction:
        """Start a new transaction and return the previous one.

        Raises `PreconditionFailed` if the channel is not transactional.
        """
        ended = self._transaction
        if ended is None:
            raise PreconditionFailed("channel is not transactional")
        self._transaction = Transaction(self.vhost)
        return ended

    def _publish_all(
        self, transaction: Transaction, published: list[tuple[Message, Destinations]]
    ) -> bool:
        """Publish a batch of a transaction's messages. Returns False if a queue rejected one."""
        accepted = True
        for message, destinations in published:
            queues = self._route_committed(transaction, message, destinations)
            accepted &= self._enqueue_committed(transaction, message, destinations, queues)
        return accepted

    def _route_committed(
        self, transaction: Transaction, message: Message, destinations: Destinations
    ) -> tuple[BaseQueue, ...]:
        queues = transaction.queues_of(message, destinations)
        self._report_publish(message, queues, destinations.mandatory)
        return queues

    def _enqueue_committed(
        self,
        transaction: Transaction,
        message: Message,
        destinations: Destinations,
        queues: tuple[BaseQueue, ...],
    ) -> bool:
        for holder in transaction.holders_of(message, destinations) if destinations.holders else ():
            holder.hold(message)
        return self._enqueue_or_return(message, queues, destinations.mandatory)

    def _restore_unacked(self, settlements: list[Settlement]) -> None:
        for settlement in settlements:
            for entry in settlement.entries:
                self._unacked[entry.tag] = entry
        self._unacked = dict(sorted(self._unacked.items()))

    # -- Consuming

    def consume(  # noqa: PLR0913 -- the fields of basic.consume
        self,
        queue: str,
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Table | None = None,
        callback: Callable[[Entry], None] | None = None,
        credited: bool = False,
    ) -> str:
        """Start a consumer (`basic.consume`).

        Deliveries are queued on the connection. Use `LocalConnection.drain` to receive them.

        Args:
            queue: The queue name. Empty means the queue last declared on this channel.
            tag: A consumer tag that is unique on this channel. If empty, the broker generates one.
            no_ack: Settle each message as soon as it is delivered (auto-ack).
            exclusive: Require this to be the queue's only consumer. Only classic queues enforce it.
            arguments: Consumer arguments, such as `x-priority`, `x-stream-offset` and, from
                RabbitMQ 4.3 on, `x-consumer-timeout`.
            callback: Stored on the consumer for the code that drains the connection. The channel
                never calls it.
            credited: Deliver only against credit from `credit.grant`, as in AMQP 1.0.

        Returns:
            The consumer tag.

        Raises:
            NotFound: The queue does not exist.
            AccessRefused: The queue has an exclusive consumer, `exclusive` is set and the queue has
                other consumers, or the user lacks permission.
            ResourceLocked: The queue is exclusive to another connection.
            NotAllowed: The tag is already in use on this channel.
            PreconditionFailed: The arguments are invalid, or the queue is a stream and no prefetch
                count is set.
            NotImplementedByBroker: The queue type does not support auto-ack or a global prefetch.
        """
        with self.lock:
            self._ensure_open()
            if tag and tag in self.consumers:
                raise NotAllowed(f"attempt to reuse consumer tag '{tag}'")
            try:
                encode_table(arguments or {})
            except (TypeError, ValueError) as error:
                _raise_or_warn_unencodable(self, error)
            reply = self._new_reply_queue(no_ack) if queue == PSEUDO_QUEUE else None
            source, vhost = reply or self._readable_queue(queue), self.vhost
            tag = tag or f"amq.ctag-{vhost.broker.unique_name()}"
            given = None if reply else arguments  # RabbitMQ ignores a reply consumer's arguments
            settings = parse_consumer(given, source.name, vhost.name, source.kind, vhost.profile)
            consumer = Consumer(
                self,
                source,
                tag,
                settings,
                no_ack=no_ack,
                exclusive=exclusive,
                prefetch=self._prefetch,
                callback=callback,
                credited=credited,
                arguments=copy_table(arguments or {}),
            )
            check_consumer(consumer)
            if reply is not None:
                self._reply_queue = vhost.replies[reply.name] = reply
            self._subscribe(consumer)
        if source.defers_dispatch and source.message_count and consumer in source.waiting:
            self.connection._run_to_completion(source.run_deferred)
        return tag

    def _new_reply_queue(self, no_ack: bool) -> ReplyQueue:
        if not no_ack:
            raise PreconditionFailed("reply consumer cannot acknowledge")
        if self._reply_queue is not None:
            raise PreconditionFailed("reply consumer already set")
        return ReplyQueue(self.vhost.broker.unique_name(), self.vhost)

    def _subscribe(self, consumer: Consumer) -> None:
        self.consumers[consumer.tag] = consumer
        if self.vhost.observer is not None:
            consumer.receiver = receiver_of(consumer)
        manual_ack, auto_ack = self._had_consumers
        self._had_consumers = manual_ack or not consumer.no_ack, auto_ack or consumer.no_ack
        self.global_prefetch.move_to_back(consumer)
        self._tracks_deliveries = True
        self.timeouts.expect(ack_timeout_for(consumer.queue, consumer))
        try:
            consumer.queue.subscribe(consumer)
        except InternalError:
            del self.consumers[consumer.tag]  # the stream could not be read from disk
            raise

    def _readable_queue(self, name: str) -> BaseQueue:
        name = self._resolve_queue_name(name)
        self.connection.access.check("read", "queue", name)
        return self.vhost.declarations.queue(name, self.connection)

    def cancel(self, tag: str) -> None:
        """Cancel a consumer (`basic.cancel`). Its unacked deliveries stay unacked.

        Args:
            tag: The consumer tag. An unknown tag is ignored.
        """
        with self.lock:
            self._ensure_open()
            consumer = self.consumers.pop(tag, None)
            if consumer is None:
                return
            consumer.queue.unsubscribe(consumer)
            if self._reply_queue is consumer.queue:
                self._drop_reply_queue()

    def get(self, queue: str, no_ack: bool = False) -> GetOk | None:
        """Fetch the next message from a queue (`basic.get`). Prefetch limits do not apply.

        Args:
            queue: The queue name. Empty means the queue last declared on this channel.
            no_ack: Settle the message immediately (auto-ack).

        Returns:
            A named tuple of the `entry` and the remaining `message_count`, or `None` if no message
            is ready.

        Raises:
            NotFound: The queue does not exist.
            AccessRefused: The user lacks permission.
            ResourceLocked: The queue is exclusive to another connection, or is a quorum queue with
                a single active consumer.
            NotImplementedByBroker: The queue is a stream.
        """
        if not self.lock.acquire(False):
            self.vhost.broker.wait_for_lock(self.lock)
        try:
            source = self.source
            if source is None or source.name != queue or source.deleted:
                source = self._choose_source(queue)
            if source.settings.expires is not None:
                source.touch()
            if not source.expiring or not source.head_may_be_expired:
                return self._take(source, no_ack)
        finally:
            self.lock.release()
        self.connection._run_to_completion(source.expire_head)
        with self.lock:
            self._ensure_open()
            return self._take(source, no_ack)

    def _choose_source(self, name: str) -> BaseQueue:
        self._ensure_open()
        source = self._readable_queue(name)
        check_get(source)
        self.source = source
        if type(source) is QuorumQueue:
            self._inspects_acks = True
        self._tracks_deliveries = True  # this queue may have a shorter ack timeout
        return source

    def _take(self, source: BaseQueue, no_ack: bool) -> GetOk | None:
        entry = source.get()
        if entry is None:
            source.get_empty += 1
            return None
        source.gets += 1
        self._gets += 1
        self._last_tag = entry.tag = tag = self._last_tag + 1
        entry.consumer = None
        if source.observer is not None:
            source.observer.on_get(entry, self, no_ack)
        if no_ack:
            source.get_no_ack += 1
            self.get_no_ack += 1
            source.settle(entry)
        else:
            if source.listener is not None:
                source.listener.on_deliver(entry)
            self._unacked[tag] = entry
            source.delivered_manual_ack += 1
            if self._tracks_deliveries:
                self._track_delivery(entry)
        remaining = source.count_after_get(entry)
        if source.expiring:
            source.expire_head()
            # With manual ack, a quorum queue reports the count from before it expired its head.
            if no_ack or source.kind == "classic":
                remaining = source.count_after_get(entry)
        return tuple.__new__(GetOk, (entry, remaining))  # half the cost of `GetOk(...)`

    def _drop_reply_queue(self) -> None:
        """Delete the channel's direct reply-to address, if it has one."""
        if self._reply_queue is not None:
            self.vhost.replies.pop(self._reply_queue.name, None)
            self._reply_queue.delete()
            self._reply_queue = None

    def _clear_access_caches(self) -> None:
        """Make the next `publish` and `get` check the connection's permissions."""
        self.source = None
        self._update_fast_path()

    def _access_changed(self) -> None:
        """Apply changed permissions, cancelling consumers that have lost read access."""
        self._clear_access_caches()
        for consumer in list(self.consumers.values()):
            queue = consumer.queue
            if queue.stores_messages and not self.connection.access.allows("read", queue.name):
                del self.consumers[consumer.tag]
                queue.unsubscribe(consumer)
                self.connection._send(Cancelled(self, consumer.tag))

    # -- Settling

    def ack(self, tag: int, multiple: bool = False) -> None:  # noqa: C901, PLR0912 -- the hot path
        """Acknowledge one or more deliveries (`basic.ack`).

        Args:
            tag: The delivery tag. With `multiple`, 0 means all unacked deliveries, even if there
                are none.
            multiple: Also acknowledge all unacked deliveries with lower tags.

        Raises:
            PreconditionFailed: `tag` is not an unacked delivery on this channel. This also applies
                with `multiple`.
        """
        if multiple:
            with self.lock:
                self._settle(tag, True, "ack")
            self._wait_for_settlements()
            return
        if not self.lock.acquire(False):
            self.vhost.broker.wait_for_lock(self.lock)
        try:
            if self._inspects_acks:
                shared = self.connection._prefetch
                if self._transaction is not None or (shared is not None and shared.starved):
                    self._settle(tag, False, "ack")
                    return
                if (entry := self._unacked.get(tag)) and type(entry.queue) is QuorumQueue:
                    entry.queue.holders.on_settle([entry])
                if shared is not None:
                    shared.unacked.discard(entry)
            entry = self._unacked.pop(tag, None)
            if entry is None:
                self._settle(tag, False, "ack")  # raises, unless the delivery was evicted
                return
            queue = entry.queue
            queue.acked += 1
            if queue.observer is not None:
                queue.observer.on_ack(entry, self)
            if queue.listener is not None:
                queue.listener.on_remove(entry)
            consumer = entry.consumer
            if consumer is None:
                return
            consumer.credit += 1
            if self.global_prefetch.limit is not None:
                self._ack_under_global_prefetch(consumer)
            elif consumer.paused and (
                not self.connection._congested or consumer is queue.consumers.yielding
            ):
                consumer.queue.dispatch(consumer)
        finally:
            self.lock.release()

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject one or more deliveries (`basic.nack`).

        Args:
            tag: The delivery tag. With `multiple`, 0 means all unacked deliveries.
            multiple: Also reject all unacked deliveries with lower tags.
            requeue: Requeue the messages. If false, they are dead-lettered or dropped.

        Raises:
            PreconditionFailed: `tag` is not an unacked delivery on this channel.
            NotImplementedByBroker: A delivery is from a stream and the profile is RabbitMQ 3.10.
        """
        with self.lock:
            self._settle(tag, multiple, "nack", requeue)
        self._wait_for_settlements()

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject one delivery (`basic.reject`).

        Args:
            tag: The delivery tag.
            requeue: Requeue the message. If false, it is dead-lettered or dropped.

        Raises:
            PreconditionFailed: `tag` is not an unacked delivery on this channel.
            NotImplementedByBroker: The delivery is from a stream and the profile is RabbitMQ 3.10.
        """
        with self.lock:
            self._settle(tag, False, "reject", requeue)

    def recover(self, requeue: bool = True) -> None:
        """Requeue all unacked deliveries of this channel (`basic.recover`).

        Args:
            requeue: Must be true, as in RabbitMQ.

        Raises:
            NotImplementedByBroker: `requeue` is false and the profile does not allow that.
        """
        with self.lock:
            self._ensure_open()
            if not requeue and not self.vhost.profile.recover_without_requeue:
                raise NotImplementedByBroker("requeue=false")
            entries = list(self._unacked.values())
            self._unacked.clear()
            self.connection._discard_pending(self)
            self._settle_and_resume(Settlement(entries, "recover", requeue=True))
            if self._evicted:
                settle_evicted(self, 0, multiple=True)
        self._wait_for_settlements()

    def accept(self, tags: Iterable[int]) -> None:
        """Acknowledge deliveries to credit-based consumers, bypassing any transaction.

        These are the consumers started with `credited=True`. They do not regain credit from an ack.

        Args:
            tags: The delivery tags. Tags that are not unacked are ignored.
        """
        credit.settle(self, tags, "ack")

    def _requeue_unseen(self, tags: Iterable[int]) -> None:
        """Requeue deliveries that never reached the application, bypassing any transaction.

        Tags that are not unacked are ignored.
        """
        tags = list(tags)
        credit.settle(self, tags, "unseen", requeue=True)
        with self.lock:
            for tag in self._evicted.keys() & tags:
                settle_evicted(self, tag, multiple=False)

    def _settle(self, tag: int, multiple: bool, cause: str, requeue: bool = False) -> None:
        self._ensure_open()
        tags = self._resolve_tags(tag, multiple)
        unacked = self._unacked
        settles_all = len(tags) == len(unacked)
        entries = list(unacked.values()) if settles_all else [unacked[each] for each in tags]
        if cause != "ack":
            for queue in {*map(_queue, entries)}:
                check_reject(queue)
        if settles_all:
            unacked.clear()
        else:
            for each in tags:
                del unacked[each]
        settlement = Settlement(entries, cause, requeue)
        if self._transaction is None:
            self._settle_and_resume(settlement)
        elif entries:
            self._transaction.settled.append(settlement)
        if self._evicted:
            settle_evicted(self, tag, multiple)

    def _resolve_tags(self, tag: int, multiple: bool) -> list[int]:
        """Return the unacked delivery tags that `tag` and `multiple` select."""
        if multiple and not tag:
            return list(self._unacked)
        may_be_evicted = self.connection._is_bridge_source and 0 < tag <= self._last_tag
        if tag not in self._unacked and not may_be_evicted:  # even if lower tags are unacked
            raise PreconditionFailed(f"unknown delivery tag {tag}")
        if not multiple:
            return [tag] if tag in self._unacked else []
        tags = list(takewhile(partial(ge, tag), self._unacked))
        if tags:
            self._compact_unacked(tags[0])
        return tags

    def _compact_unacked(self, first: int) -> None:
        """Rebuild the `_unacked` dict once searches skip too many empty slots before tag `first`.

        A dict keeps the slots of removed keys. If 100,000 deliveries are acked one at a time with
        `multiple`, each search would otherwise skip over all earlier ones.
        """
        self._skipped_slots += max(first - self._first_tag_at_rebuild, 0)
        if self._skipped_slots > 1000 + 32 * len(self._unacked):
            self._unacked = dict(self._unacked.items())  # dict(unacked) may copy the empty slots
            self._first_tag_at_rebuild, self._skipped_slots = first, 0

    def _settle_and_resume(self, settlement: Settlement) -> None:
        """Apply a settlement, and resume the consumers that regain credit.

        A large settlement goes to the `SettlementBacklog`, which applies it in batches.
        """
        if self.global_prefetch.limit is not None:
            self.global_prefetch.on_settle(
                sum(entry.consumer is not None for entry in settlement.entries)
            )
        is_large = settlement.in_batches or len(settlement.entries) > self.vhost.work_batch_size
        if is_large and settlement.entries:
            self.vhost.settlement_backlog.add(self, settlement)
            return
        self._apply_settlement(settlement)
        if (
            self.global_prefetch.limit is not None
        ):  # otherwise only the settling consumers regained credit
            self._resume()

    def _apply_settlement(self, settlement: Settlement) -> None:
        """Apply a settlement, or one batch of it, to the queues."""
        if (shared := self.connection._prefetch) is not None:
            shared.unacked.difference_update(settlement.entries)
        for entries in group_by_consumer(settlement):
            self._settle_group(entries, settlement)
        if shared is not None:
            shared.dispatch()

    def _settle_group(self, entries: list[Entry], settlement: Settlement) -> None:
        queue, consumer = entries[0].queue, entries[-1].consumer
        if queue.observer is not None and settlement.cause != "maxlen":
            queue.observer.on_settle(entries, self, settlement)
        if type(queue) is QuorumQueue:
            queue.holders.on_settle(entries)
        if settlement.cause == "ack":
            queue.acked += len(entries)
        else:
            queue.settled_without_ack += len(entries)
        resumable: Consumer | None = None
        if consumer is not None:
            # Some entries may belong to a cancelled consumer that had the same tag.
            own_count = countOf(map(_consumer, entries), consumer)
            resumable = consumer if self._restore_credit(consumer, own_count) else None
        if settlement.requeue and not queue.deleted:
            queue.requeued += len(entries)
            if resumable is not None:
                queue.consumers.resume((resumable,))
            queue.requeue(entries, settlement.cause)
            return
        if resumable is not None and queue.consumers.has_kept_turn(resumable):
            queue.consumers.resume((resumable,))
            resumable = None
        _remove_settled(queue, entries, settlement.cause)
        if resumable is not None:
            queue.dispatch(resumable)

    def _restore_credit(self, consumer: Consumer, count: int) -> bool:
        """Account for `count` settled deliveries. Returns whether to resume the consumer."""
        if consumer.credited:
            consumer.max_credit -= count
        else:
            consumer.credit += count
            if self._can_resume(consumer):
                return True
        return consumer is consumer.queue.consumers.yielding

    def _wait_for_settlements(self) -> None:
        """Work off the settlement backlog, if this connection's thread may wait.

        Do not call this with the lock held: that would stall all other clients.
        """
        if self.vhost.settlement_backlog:
            self.connection._run_to_completion(self.vhost.settlement_backlog.step)

    def _unacked_entries(self) -> Iterator[Entry]:
        """Iterate over unacked entries, including those settled in the open transaction."""
        settled = () if self._transaction is None else self._transaction.settled
        return chain(self._unacked.values(), *[each.entries for each in settled])

    # -- Prefetch and credit

    def qos(self, prefetch_count: int, global_: bool = False, prefetch_size: int = 0) -> None:
        """Limit the number of unacked deliveries (`basic.qos`).

        Args:
            prefetch_count: The limit, at most 65,535. 0 means unlimited.
            global_: If false, the limit applies to each consumer started on this channel from now
                on, and any channel-wide limit is removed. If true, the limit is shared by all
                consumers of the channel, in addition to their own limits. A profile without global
                QoS treats true as false.
            prefetch_size: Must be 0.

        Raises:
            NotImplementedByBroker: `prefetch_size` is not 0.
            ValueError: `prefetch_count` is out of range.
        """
        with self.lock:
            self._ensure_open()
            if prefetch_size:
                raise NotImplementedByBroker(f"prefetch_size!=0 ({prefetch_size})")
            if not 0 <= prefetch_count <= 0xFFFF:
                raise ValueError(f"prefetch_count must be 0 to 65535, not {prefetch_count}")
            if global_ and self.vhost.profile.global_qos:
                self._set_global_prefetch(prefetch_count or None)
            else:
                self._prefetch = prefetch_count
                if self.global_prefetch.limit is not None:
                    self._set_global_prefetch(None)

    def _set_global_prefetch(self, limit: int | None) -> None:
        self.global_prefetch.set(limit, len(self._unacked))
        self._tracks_deliveries = True
        for queue in {
            consumer.queue for consumer in self.consumers.values() if consumer.uses_global_prefetch
        }:
            queue.on_global_prefetch_change()
        for consumer in self.consumers.values():
            if not self._can_deliver_to(consumer):
                consumer.queue.consumers.pause(consumer)
        self._resume()

    def _join_connection_prefetch(self, shared: ConnectionPrefetch) -> None:
        self._inspects_acks = self._tracks_deliveries = True
        for entry in self._unacked_entries():
            shared.on_deliver(entry)
        for queue in {consumer.queue for consumer in self.consumers.values()}:
            queue.on_global_prefetch_change()

    @property
    def _has_shared_limit(self) -> bool:
        """Whether a prefetch limit of the channel or of its connection applies to the consumers."""
        return self.global_prefetch.limit is not None or self.connection._prefetch is not None

    def _can_deliver_to(self, consumer: Consumer) -> bool:
        """Return whether a consumer of this channel can receive a delivery now."""
        if self.closed or self.connection.closed:
            return False
        if self.connection._congested and consumer.queue.stores_messages:
            return False
        if consumer in self.global_prefetch.individually_paused and self.global_prefetch.is_reached:
            return False
        shared = self.connection._prefetch
        return consumer.credit > 0 and (shared is None or consumer not in shared.starved)

    def _can_resume(self, consumer: Consumer) -> bool:
        """Return whether a paused or stopped consumer can receive deliveries again."""
        if consumer in consumer.queue.consumers.stopped:
            return not self.global_prefetch.is_reached
        return consumer.paused and self._can_deliver_to(consumer)

    def _track_delivery(self, entry: Entry) -> None:
        """Record a delivery for the shared prefetch limits and the ack timeouts.

        Called only while `_tracks_deliveries` is set.
        """
        if (shared := self.connection._prefetch) is not None:
            shared.on_deliver(entry)
            if self._tracks_deliveries is shared:
                return
        consumer = entry.consumer
        limited = self.global_prefetch.limit is not None
        if limited and consumer is not None and consumer.uses_global_prefetch:
            # Move the consumer to the end so its queue resumes last: queues share the limit in
            # turn.
            self.consumers[consumer.tag] = self.consumers.pop(consumer.tag)
            self.global_prefetch.on_deliver(consumer)
        self._watch_timeouts(entry)
        self._tracks_deliveries = limited or shared or False

    def _ack_under_global_prefetch(self, consumer: Consumer) -> None:
        """Account for one ack under a global prefetch limit, and resume consumers."""
        self.global_prefetch.on_settle(1)
        if consumer is consumer.queue.consumers.yielding:
            consumer.queue.dispatch(consumer)
        candidates = {consumer: None, **self.global_prefetch.individually_paused}
        self._resume(sorted(candidates, key=_channel_turn) if len(candidates) > 1 else candidates)

    def _resume(self, candidates: Iterable[Consumer] | None = None) -> None:
        """Resume the paused consumers that have credit again.

        All consumers of a queue are resumed before the queue dispatches; otherwise the first one
        would be served ahead of one with a higher priority. `candidates` must be sorted by
        `channel_turn`. None means all consumers of the channel.
        """
        paused: dict[BaseQueue, list[Consumer]] = {}
        for consumer in self.consumers.values() if candidates is None else candidates:
            if consumer.paused and self._can_deliver_to(consumer):
                paused.setdefault(consumer.queue, []).append(consumer)
        for queue, consumers in paused.items():
            self.global_prefetch.dispatch_starved(consumers[0].channel_turn)
            queue.consumers.resume([each for each in consumers if self._can_deliver_to(each)])
            queue.dispatch()
        self.global_prefetch.dispatch_starved()

    # -- Ack timeouts

    def _watch_timeouts(self, entry: Entry) -> None:
        """Make sure that periodic ack-timeout checks cover a delivered entry."""
        timeouts, vhost = self.timeouts, self.vhost
        timeouts.expect(ack_timeout_for(entry.queue, entry.consumer))
        if self.source is not None:
            timeouts.expect(ack_timeout_for(self.source, None))
        for other in () if timeouts.running else self.consumers.values():
            timeouts.expect(ack_timeout_for(other.queue, other))
        shortest, timeouts.shortest_expected = timeouts.shortest_expected, None
        if shortest is not None:
            timeouts.watch(
                vhost.timers, vhost.now(), self._last_tag, shortest, self._check_timeouts
            )

    def _check_timeouts(self, now: int) -> None:
        first = next(iter(self._unacked), None)
        if first is None:
            self.timeouts.stop()
            self._tracks_deliveries = True
            return
        self.timeouts.discount_suspension(now)
        overdue = self.timeouts.find_overdue(
            now,
            self._unacked,
            lambda entry: ack_timeout_for(entry.queue, entry.consumer),
            self.connection.waives_default_timeout,
        )
        if overdue is None:
            self.timeouts.add_sample(now, self._last_tag, first)
            return
        entry, timeout = overdue
        if self.vhost.profile.consumer_timeout_cancels and entry.consumer is not None:
            self._cancel_overdue(entry.consumer)
            self.timeouts.add_sample(now, self._last_tag, first)
            return
        self._close_with_error(
            PreconditionFailed(
                f"delivery acknowledgement on channel {self.number} timed out. "
                f"Timeout value used: {timeout} ms. This timeout value can be configured, see "
                "consumers doc guide to learn more"
            )
        )

    def _cancel_overdue(self, consumer: Consumer) -> None:
        tags = [tag for tag, entry in self._unacked.items() if entry.consumer is consumer]
        entries = [self._unacked.pop(tag) for tag in tags]
        self.connection._discard_pending(self, consumer)
        self.consumers.pop(consumer.tag, None)
        consumer.queue.unsubscribe(consumer)
        self.connection._send(Cancelled(self, consumer.tag))
        self._settle_and_resume(Settlement(entries, "lost", requeue=True))

    # -- Closing

    def _close_with_error(self, error: AMQPError) -> None:
        """Close the channel from the broker's side and report `error` to the client."""
        self.connection._record_error("channel", error)
        self.close()
        self.connection._send(ChannelClosed(self, error))

    def close(self) -> None:
        """Close the channel (`channel.close`), cancelling its consumers.

        Unacked messages are requeued. Closing a closed channel does nothing.
        """
        if self.vhost.broker.inherited_by_fork:
            self.closed = True
            return
        with self.lock:
            if not self.closed:
                queues = self._begin_close()
                self.connection._discard_pending(self)
                self._finish_close(queues)
                self.connection.channels.remove(self)
        self._wait_for_settlements()

    def _begin_close(self) -> list[BaseQueue]:
        """Run the first phase of closing: mark the channel closed and detach its consumers.

        Returns the queues that the channel consumed from, where other consumers may now be served.
        """
        self.closed = True
        self.source = None
        self._update_fast_path()
        self.timeouts.stop()
        self.vhost.deleted_counts.update(publish_outcomes(self))
        self.vhost.broker.churn.channel_closed += 1
        queues: list[BaseQueue] = []
        for consumer in list(self.consumers.values()):
            del self.consumers[consumer.tag]
            consumer.queue.detach_consumer(consumer)
            queues.append(consumer.queue)
        self._drop_reply_queue()
        if self.flow_control.blocked:
            self.flow_control.interrupt()  # a thread may be blocked publishing on this channel
        return queues

    def _finish_close(self, queues: list[BaseQueue], in_batches: bool = False) -> None:
        """Run the second phase of closing: requeue unacked messages for the remaining consumers.

        `queues` is the result of `_begin_close`. For `in_batches`, see `Settlement`.
        """
        if self._transaction is not None:
            self._restore_unacked(self._transaction.settled)
            self._transaction.release_memory()
            self._transaction = None
        entries = list(self._unacked.values())
        self._unacked.clear()
        self._settle_and_resume(Settlement(entries, "lost", requeue=True, in_batches=in_batches))
        for queue in dict.fromkeys(queues):
            if not queue.deleted:
                queue.dispatch()


def _remove_settled(queue: BaseQueue, entries: list[Entry], cause: str) -> None:
    """Remove entries that were acked, evicted, or rejected without being requeued."""
    if cause != "ack":
        for entry in entries:
            if queue.deleted:
                queue.settle(entry)
            else:
                queue.drop(entry, "maxlen" if cause == "maxlen" else "rejected")
    elif (listener := queue.listener) is not None:
        for entry in entries:
            listener.on_remove(entry)


def _any_stores_transient(queues: tuple[BaseQueue, ...]) -> bool:
    """Return whether any of the queues also writes transient messages to disk."""
    for queue in queues:  # noqa: SIM110 -- a generator is too slow for the hot path
        if queue.store is not None and queue.store.stores_transient:
            return True
    return False


# -- Publish validation, in the order of RabbitMQ's `rabbit_channel`


def _with_own_headers(reused: Properties) -> Properties:
    copy = reused.with_headers(copy_table(reused.headers or {}))
    copy.encoded, copy.packed = reused.encoded, reused.packed
    return copy


def _private_properties(channel: Channel, properties: Properties) -> Properties:
    """Validate properties, and return a version that the publisher can no longer modify.

    The headers are copied if the publisher may still hold a reference to them.
    """
    headers, is_logged = properties.headers, channel.journal is not None
    if not is_logged and properties.is_plain():
        if headers:
            return properties.with_headers(dict(headers))
        properties.checked = True
        return properties
    try:
        encoded = encode_properties(properties)
    except (TypeError, ValueError) as error:
        if not isinstance(headers or {}, Mapping):
            raise
        _raise_or_warn_unencodable(channel, error)
        return properties.with_headers(headers and dict(headers))
    if headers:
        properties = properties.with_headers(copy_table(headers))
    else:
        properties.checked = True
    if is_logged:
        properties.encoded = encoded
    return properties


def _raise_or_warn_unencodable(channel: Channel, error: Exception) -> None:
    """Raise an encoding error, or only warn if the value never reaches a socket or the disk."""
    if not channel._is_in_memory:
        raise error
    warn_user(
        f"{error}: only an in-memory broker accepts this value; a server or a broker with a data "
        "directory would reject it"
    )


def validate_publish(
    channel: Channel, exchange: str, routing_key: str, properties: Properties, body: bytes
) -> Message:
    """Validate a publish and return its message. Raises `AMQPError` if it is not allowed."""
    check_name("routing key", routing_key)
    check_size(len(body), channel.max_message_size, channel.vhost.profile)
    channel.connection.access.check("write", "exchange", exchange)
    channel.vhost.declarations.check_publishable(exchange)
    profile = channel.vhost.profile
    if profile.sender_checked_first:
        _check_topic(channel, exchange, routing_key)
    if type(properties) is not EncodedProperties and properties.reply_to == PSEUDO_QUEUE:
        if channel._reply_queue is None:
            raise PreconditionFailed("fast reply consumer does not exist")
        properties = properties.replace(reply_to=channel._reply_queue.name)
    if profile.sender_checked_first:
        _check_user(channel, properties)
    message = build_message(exchange, routing_key, properties, body)
    if not profile.sender_checked_first:
        _check_topic(channel, exchange, routing_key, message.extra_keys)
        _check_user(channel, properties)
    mode = properties.delivery_mode
    if mode not in USUAL_MODES and not profile.delivery_mode_above_2:
        raise with_profile_hint(
            PreconditionFailed(f"invalid message: {{delivery_mode_unknown,{mode}}}"),
            lambda other: other.delivery_mode_above_2,
        )
    return message


def _check_topic(channel: Channel, exchange: str, key: str, copies: tuple[str, ...] = ()) -> None:
    access = channel.connection.access
    if access.restricted and channel.exchanges[exchange].type == "topic":
        for each in (key, *copies):
            access.check_topic("write", exchange, each)


def _check_user(channel: Channel, properties: Properties) -> None:
    connection, user = channel.connection, properties.user_id
    if user is not None and user != connection.user and not connection._may_impersonate:
        raise PreconditionFailed(
            f"user_id property set to '{user}' but authenticated user was '{connection.user}'"
        )
