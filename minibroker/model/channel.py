"""One channel of a connection: what an AMQP client can ask for, without the wire."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, takewhile
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from ..common.advice import warn_user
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
from ..events import Cancelled, ChannelClosed, Confirmed, Returned
from ..wire.amqp import encode_properties, encode_table, encoded_once
from ..wire.fields import Table, copy_table
from ..wire.properties import PLAIN, PSEUDO_QUEUE, USUAL_MODES, Properties
from . import credit
from .access import Kind
from .ack_timeouts import AckTimeouts, timeout_of
from .arguments import QueueDeclaration, parse_consumer, parse_name_prefix
from .commits import Commit
from .counts import answers
from .declare import check_name, plain_name
from .direct_reply import ReplyQueue, counts_as_routed
from .exchanges import ExchangeDeclaration
from .limits import check_size
from .message import Message, inspected
from .profile import noted
from .queues import BaseQueue, Consumer, Entry
from .queues.entry import new
from .queues.quorum import count_consumers
from .queues.refusals import check_consumer, check_get, check_reject
from .routing import HELD
from .settlement import Settlement, groups
from .shared_limit import SharedLimit
from .transaction import Destinations, Transaction

if TYPE_CHECKING:
    from .connection import Connection

GENERATED = "amq.gen-"
"""What the names begin with that the broker gives to queues."""

_place = attrgetter("place")
_queue = attrgetter("queue")


class DeclareOk(NamedTuple):
    """What declaring a queue answers: its name, its ready entries, its consumers."""

    queue: str
    message_count: int
    consumer_count: int


class GetOk(NamedTuple):
    """What `get` answers: an entry, and how many are ready behind it."""

    entry: Entry
    message_count: int


class Channel:
    """One channel of a connection. Thread-safe: every call takes the broker's lock.

    An error leaves the channel as it was; whoever speaks for the client closes it, as AMQP wants.
    """

    # A dict would have more than 30 names: then publish, deliver and ack take 9 % longer.
    __slots__ = (
        "_beginning",
        "_passed",
        "acquire",
        "closed",
        "confirms",
        "connection",
        "consumers",
        "dropped",
        "exchanges",
        "gate",
        "gets",
        "gets_unacked",
        "guard",
        "had_consumers",
        "journal",
        "last_queue",
        "last_tag",
        "max_message_size",
        "number",
        "plain",
        "prefetch",
        "published",
        "publishes",
        "release",
        "reply",
        "returned",
        "shared",
        "source",
        "timeouts",
        "transaction",
        "unacked",
        "vhost",
        "watches",
    )

    def __init__(self, connection: Connection, number: int) -> None:
        self.connection = connection
        self.number = number
        self.vhost = vhost = connection.vhost
        self.guard = vhost.guard
        # acquire and release where every message passes: `with` costs 75 ns more (CPython 3.11)
        self.acquire = vhost.guard.acquire
        self.release = vhost.guard.release
        self.exchanges = vhost.exchanges
        self.gate = vhost.gate
        self.journal = vhost.journal
        self.max_message_size = vhost.profile.max_message_size
        self.closed = False
        self.confirms = False
        """Whether the channel is in confirm mode."""
        self.publishes = False
        """Whether anything was published here: the first message goes the longer way, and tells."""
        self.published = 0
        """Messages published in confirm mode: the last publish sequence number."""
        self.returned = 0
        """Messages that came back, as no queue took them."""
        self.dropped = 0
        """Messages that no queue took, and nobody wanted back."""
        self.transaction: Transaction | None = None
        """In transaction mode what the current transaction holds."""
        self.last_queue = ""
        """The queue declared last, which an empty name means."""
        self.last_tag = 0
        """The last delivery tag."""
        self.source: BaseQueue | None = None
        """The queue that `get` took from last, and may take from again."""
        self.gets = 0
        """Deliveries that `get` took here, and those of them that needed no ack."""
        self.gets_unacked = 0
        self.had_consumers = False, False
        """Whether there ever were some that ack, and some that need not."""
        self.unacked: dict[int, Entry] = {}
        """By delivery tag, in ascending order."""
        self._beginning = 0
        """The lowest tag that `unacked` had when it was built."""
        self._passed = 0
        """How many places searches have passed over since: see `_close_up`."""
        self.consumers: dict[str, Consumer] = {}
        self.prefetch = 0
        """The limit of consumers to come, 0 for none."""
        self.shared = SharedLimit()
        self.reply: ReplyQueue | None = None
        """The direct reply-to address of the channel."""
        self.timeouts = AckTimeouts()
        self.watches = True
        """Whether the channel wants to hear of each delivery."""
        self.plain = True
        """Whether no rule of the channel applies to a publish: asked instead of each single one."""
        self.choose_path()

    def choose_path(self) -> None:
        """Work out `plain` anew, after something changed that it depends on."""
        usual = self.transaction is None and not self.connection.access.restricted
        self.plain = usual and self.publishes and not self.closed

    @property
    def is_in_memory(self) -> bool:
        """Whether neither a socket nor a log stands behind it, so that nothing is encoded."""
        return self.journal is None and self.connection.is_local

    def ensure_open(self) -> None:
        """Raise ChannelInvalid (504) on a closed channel."""
        if self.closed:
            raise ChannelInvalid("the channel is closed")

    # -- declaring, binding and deleting; the rules are in `declare`

    def declare_exchange(  # noqa: PLR0913 -- the fields of exchange.declare
        self,
        name: str,
        type: str = "direct",  # noqa: A002 -- the name of the field in AMQP
        *,
        passive: bool = False,
        durable: bool = False,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Table | None = None,
    ) -> None:
        """Make an exchange, or see that there is an equivalent one (`exchange.declare`).

        Args:
            name: at most 255 bytes of UTF-8, not beginning with `amq.`.
            type: direct, fanout, topic, headers, x-consistent-hash or x-delayed-message.
            passive: only see whether it is there.
            durable: it survives a restart of a broker that has a log.
            auto_delete: it goes with its last binding.
            internal: only other exchanges publish to it.
            arguments: `alternate-exchange`, and those of the type.

        Raises:
            NotFound: passive, and there is none.
            PreconditionFailed: there is one that differs, or the arguments are invalid.
            AccessRefused: a reserved name, or no permission.
        """
        with self.guard:
            self.ensure_open()
            self.vhost.declarations.declare_exchange(
                ExchangeDeclaration(name, type, durable, auto_delete, internal, arguments or {}),
                self.connection,
                passive,
            )

    def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        """Delete an exchange; it is no error if there is none (`exchange.delete`).

        Raises PreconditionFailed with `if_unused` when it has bindings, AccessRefused for the
        predeclared ones.
        """
        with self.guard:
            self.ensure_open()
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
        """Make a queue, or see that there is an equivalent one (`queue.declare`).

        Args:
            name: at most 255 bytes of UTF-8; empty: the broker makes a name.
            passive: only see whether it is there.
            durable: it survives a restart of a broker that has a log.
            exclusive: for this connection only, and it goes with it.
            auto_delete: it goes with its last consumer.
            arguments: `x-message-ttl` and the other arguments of RabbitMQ.

        Raises:
            NotFound: passive, and there is none.
            PreconditionFailed: there is one that differs, or the arguments are invalid.
            ResourceLocked: it is exclusive to another connection.
            AccessRefused: a reserved name, or no permission.
        """
        with self.guard:
            self.ensure_open()
            name = plain_name("queue name", name)
            server_named = not name and not passive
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
                declaration.name = (prefix or GENERATED) + self.vhost.broker.unique()
            queue = self.vhost.declarations.declare_queue(declaration, self.connection, passive)
            self.last_queue = declaration.name
            if queue is None:
                return DeclareOk(declaration.name, 0, 1)
            consumers = len(queue.consumers)
            if queue.kind == "quorum":
                consumers = count_consumers(queue, self.vhost.handed_out())
            return DeclareOk(queue.name, queue.message_count, consumers)

    def queue_name(self, name: str) -> str:
        """A queue by its name; the empty one means the queue declared last on this channel."""
        if name:
            return name
        if not self.last_queue:
            raise NotFound("no previously declared queue")
        return self.last_queue

    def delete_queue(self, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
        """Delete a queue, and say how many entries were ready (`queue.delete`).

        It is no error if there is none (0). Raises PreconditionFailed with `if_unused` when it
        has consumers, with `if_empty` when entries are ready.
        """
        with self.guard:
            self.ensure_open()
            return self.vhost.declarations.delete_queue(
                self.queue_name(name), self.connection, if_unused, if_empty
            )

    def purge_queue(self, name: str) -> int:
        """Remove what is ready, and say how many entries that was (`queue.purge`)."""
        with self.guard:
            self.ensure_open()
            return self.vhost.declarations.purge_queue(self.queue_name(name), self.connection)

    def bind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Table | None = None
    ) -> None:
        """Bind a queue to an exchange; again changes nothing (`queue.bind`).

        With an empty queue name the queue declared last is meant, and an empty routing key then
        is its name. Raises NotFound when one of them is not there.
        """
        with self.guard:
            self.ensure_open()
            name = self.queue_name(queue)
            key = routing_key if queue or routing_key else name
            self._bind("queue", name, exchange, key, arguments or {})

    def unbind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Table | None = None
    ) -> None:
        """Remove a binding; it is no error if there is none (`queue.unbind`)."""
        with self.guard:
            self.ensure_open()
            name = self.queue_name(queue)
            key = routing_key if queue or routing_key else name
            self.vhost.declarations.unbind(
                "queue", name, exchange, key, arguments or {}, self.connection
            )

    def bind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Table | None = None
    ) -> None:
        """Bind an exchange to another one, from which it then gets messages (`exchange.bind`).

        Raises NotFound when one of them is not there.
        """
        with self.guard:
            self.ensure_open()
            self._bind("exchange", destination, source, routing_key, arguments or {})

    def _bind(self, what: Kind, destination: str, source: str, key: str, arguments: Table) -> None:
        vhost = self.vhost
        new = vhost.declarations.binding(what, destination, source, key, arguments, self.connection)
        vhost.bind(new.source, new.destination, key, new.arguments)

    def unbind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Table | None = None
    ) -> None:
        """Remove a binding between exchanges; no error if there is none (`exchange.unbind`)."""
        with self.guard:
            self.ensure_open()
            self.vhost.declarations.unbind(
                "exchange", destination, source, routing_key, arguments or {}, self.connection
            )

    # -- publishing

    def confirm_select(self) -> None:
        """Turn on publisher confirms: every publish from now on is confirmed by an event.

        Raises PreconditionFailed on a transactional channel (`confirm.select`).
        """
        with self.guard:
            self.ensure_open()
            if self.transaction is not None:
                raise PreconditionFailed("cannot switch from tx to confirm mode")
            self.confirms = True
            self.choose_path()

    def publish(  # noqa: PLR0913 -- the fields of basic.publish
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties = PLAIN,
        mandatory: bool = False,
        timeout: float | None = None,
        immediate: bool = False,
    ) -> int:
        """Publish a message (`basic.publish`); its sequence number in confirm mode, else 0.

        Args:
            exchange: its name; empty for the default exchange.
            routing_key: at most 255 bytes of UTF-8.
            body: bytes, at most `Profile.max_message_size`.
            properties: shared with the message, so not to be changed any more.
            mandatory: a message that no queue takes comes back as a `Returned` event.
            timeout: seconds to wait while over the memory limit; None: as `blocked_timeout` says.
            immediate: refused, as RabbitMQ does.

        Raises:
            NotFound: no such exchange.
            AccessRefused: internal exchange, or no permission.
            PreconditionFailed: too large, invalid expiration, CC or user_id.
            PublisherBlocked: over the memory limit for the whole timeout; nothing was published.
        """
        if not self.acquire(False):
            self.vhost.broker.wait_for_guard(self.guard)
        try:
            if self.closed:
                self.ensure_open()
            if properties.headers or not properties.checked:
                properties = _owned(self, properties)
            if (
                not self.plain
                or self.gate.on
                or properties.inspect
                or immediate
                or type(body) is not bytes
                or len(body) > self.max_message_size
            ):
                return self._publish_by_rules(
                    exchange, routing_key, body, properties, mandatory, timeout, immediate
                )
            message = new(Message)
            message.exchange = exchange
            message.routing_key = routing_key
            message.properties = properties
            message.body = body
            message.position = 0
            try:
                to = self.exchanges[exchange]
                queues = to.memo[routing_key]
                to.published += 1
            except KeyError:
                queues = self._route(message)
            if self.confirms:
                return self._publish_confirmed(message, queues, mandatory)
            if len(queues) == 1:
                queues[0].push(message)
            else:
                self._put_into_all(message, queues, mandatory)
            return 0
        finally:
            self.release()

    def _publish_confirmed(
        self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool
    ) -> int:
        """Put a message into its queues, and confirm it: at once, or when it is on the disk."""
        self.published = tag = self.published + 1
        if len(queues) == 1:
            accepted = queues[0].push(message)
        else:
            accepted = self._put_into_all(message, queues, mandatory)
        journal = self.journal
        if journal is not None and accepted and (message.position or _is_kept(queues)):
            first = not journal.confirms
            journal.confirms[self] = tag
            if first:
                journal.committer.has_work()
        else:
            connection = self.connection  # as its `send`, without a call for each message
            connection.outbox.append(Confirmed(self, tag, False, accepted))
            if connection.wakes:
                connection.wake()
        return tag

    def _publish_by_rules(  # noqa: PLR0913 -- as publish
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool,
        timeout: float | None,
        immediate: bool,
    ) -> int:
        self.ensure_open()
        if self.gate.on:
            self.gate.wait(timeout, lambda: self.closed)
            self.ensure_open()  # waiting lets go of the lock
        if not isinstance(body, bytes | bytearray | memoryview):
            raise TypeError(f"body must be bytes, not {type(body).__name__}")
        if immediate:
            raise NotImplementedByBroker("immediate=true")
        message = checked_message(self, exchange, routing_key, properties, bytes(body))
        if not self.publishes:
            self.publishes = True
            self.choose_path()
        self.exchanges[exchange].published += 1
        if self.journal is not None:
            encoded_once(message.properties)
        if self.transaction is not None:
            self.transaction.publish(message, mandatory)
            return 0
        queues = self.vhost.router.route(self.exchanges[exchange], message)
        return self.put(message, queues, mandatory)

    def put(self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool) -> int:
        """Put a checked and routed message into its queues; returns what `publish` returns."""
        if self.confirms:
            return self._publish_confirmed(message, queues, mandatory)
        self._put_into_all(message, queues, mandatory)
        return 0

    def _put_into_all(
        self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool
    ) -> bool:
        """Put a message into any number of queues, or return it; False if one refused it."""
        exchange = self.exchanges.get(message.exchange)  # it may be gone when a transaction ends
        if exchange is not None:
            exchange.spread += len(queues) - 1
        if not queues and queues is not HELD:
            if mandatory and not counts_as_routed(message, self.vhost):
                self.returned += 1
                returned = Returned(self, message, NoRoute.reply_code, NoRoute.reply_name)
                self.connection.send(returned)
            else:
                self.dropped += 1
        return self.vhost.dead_letters.deliver(message, queues)

    def _route(self, message: Message) -> tuple[BaseQueue, ...]:
        """The queues of a message that is not remembered, and so not checked either."""
        check_name("routing key", message.routing_key)
        self.connection.access.check("write", "exchange", message.exchange)
        self.vhost.declarations.check_publishable(message.exchange)
        exchange = self.exchanges[message.exchange]
        exchange.published += 1
        return self.vhost.router.route(exchange, message)

    def answer(self, tag: int, ok: bool) -> None:
        """Confirm all messages up to `tag`: the log has them, or (not `ok`) cannot be written."""
        if not self.closed:
            self.connection.send(Confirmed(self, tag, True, ok))

    # -- transactions; see `commits`

    def tx_select(self) -> None:
        """Turn on transactions: publishes and acks wait for `tx_commit`.

        Raises PreconditionFailed on a channel in confirm mode (`tx.select`).
        """
        with self.guard:
            self.ensure_open()
            if self.confirms:
                raise PreconditionFailed("cannot switch from confirm to tx mode")
            if self.transaction is None:
                self.transaction = Transaction(self.vhost)
            self.choose_path()

    def tx_commit(self) -> None:
        """Publish and settle what the transaction holds (`tx.commit`).

        With a log that is synced always, all of it is on the disk when this returns; InternalError
        says that it could not be written, and then it is undecided whether it will be. Messages
        come first, so the returned ones are in the outbox when this is done. Raises
        PreconditionFailed on a channel that is not transactional; and after everything else was
        done, if a full queue refused one of the messages (RabbitMQ's `rabbit_channel`).
        """
        commit = self.begin_commit()
        commits = self.vhost.broker.commits
        self.connection.finish(lambda: not commit.done and commits.go_on())
        with self.guard:
            while not commit.done:  # where nobody can wait
                commits.go_on()
        if self.journal is not None:
            self.journal.committer.wait()
        if commit.error is not None:
            raise commit.error

    def begin_commit(self, answers: bool = False) -> Commit:
        """Start what `tx_commit` does, without waiting for it.

        With `answers` a `Committed` event says how it ended. Raises PreconditionFailed on a channel
        that is not transactional.
        """
        with self.guard:
            self.ensure_open()
            commit = Commit(self, self.begin_transaction(), answers)
            self.vhost.broker.commits.add(commit)
            return commit

    def tx_rollback(self) -> None:
        """Forget what the transaction holds: what it settled is unacked again (`tx.rollback`)."""
        with self.guard:
            self.ensure_open()
            settled = self.begin_transaction().settled
            self._take_back(settled)
            for settlement in settled:
                for entry in settlement.entries:
                    self._watch_timeouts(entry)

    def begin_transaction(self) -> Transaction:
        """Begin the next transaction, and return the one that ends with that.

        Raises PreconditionFailed on a channel that is not transactional.
        """
        ended = self.transaction
        if ended is None:
            raise PreconditionFailed("channel is not transactional")
        self.transaction = Transaction(self.vhost)
        return ended

    def publish_all(
        self, transaction: Transaction, published: list[tuple[Message, Destinations]]
    ) -> bool:
        """Publish some of what a transaction held; False if a queue refused a message."""
        accepted = True
        for message, way in published:
            queues = transaction.queues_of(message, way)
            for holder in transaction.holders_of(message, way) if way.holders else ():
                holder.hold(message)
            accepted = self._put_into_all(message, queues, way.mandatory) and accepted
        return accepted

    def _take_back(self, settlements: list[Settlement]) -> None:
        for settlement in settlements:
            for entry in settlement.entries:
                self.unacked[entry.tag] = entry
        self.unacked = dict(sorted(self.unacked.items()))

    # -- consuming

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
        """Start a consumer, and return its tag (`basic.consume`).

        Deliveries go to the connection's outbox; `callback` is kept with the consumer for whoever
        drains it, and is not called here.

        Args:
            queue: its name, or empty for the queue declared last on this channel.
            tag: a name of its own on this channel; empty: the broker makes one.
            no_ack: deliveries are settled at once.
            exclusive: no other consumer of the queue may be there or come; only classic queues
                look at it.
            arguments: `x-priority`, `x-stream-offset`; from RabbitMQ 4.3 on `x-consumer-timeout`.
            callback: see above.
            credited: it gets only what `credit.grant` lets it have.

        Raises:
            NotFound: no such queue.
            AccessRefused: another consumer is exclusive, or is there when this one is to be.
            ResourceLocked: the queue is exclusive to another connection.
            NotAllowed: the tag is in use.
            PreconditionFailed: invalid arguments.
        """
        with self.guard:
            self.ensure_open()
            if tag and tag in self.consumers:
                raise NotAllowed(f"attempt to reuse consumer tag '{tag}'")
            try:
                encode_table(arguments or {})
            except (TypeError, ValueError) as error:
                _cannot_be_carried(self, error)
            reply = self._new_reply_queue(no_ack) if queue == PSEUDO_QUEUE else None
            source, vhost = reply or self._readable(queue), self.vhost
            tag = tag or f"amq.ctag-{vhost.broker.unique()}"
            given = None if reply else arguments  # RabbitMQ does not look at those of a reply
            settings = parse_consumer(given, source.name, vhost.name, source.kind, vhost.profile)
            consumer = Consumer(
                self,
                source,
                tag,
                settings,
                no_ack=no_ack,
                exclusive=exclusive,
                prefetch=self.prefetch,
                callback=callback,
                credited=credited,
                arguments=copy_table(arguments or {}),
            )
            check_consumer(consumer)
            if reply is not None:
                self.reply = vhost.replies[reply.name] = reply
            self._subscribe(consumer)
        if source.message_count and consumer in source.waiting:
            self.connection.finish(source.go_on)
        return tag

    def _new_reply_queue(self, no_ack: bool) -> ReplyQueue:
        if not no_ack:
            raise PreconditionFailed("reply consumer cannot acknowledge")
        if self.reply is not None:
            raise PreconditionFailed("reply consumer already set")
        return ReplyQueue(self.vhost.broker.unique(), self.vhost)

    def _subscribe(self, consumer: Consumer) -> None:
        self.consumers[consumer.tag] = consumer
        acking, others = self.had_consumers
        self.had_consumers = acking or not consumer.no_ack, others or consumer.no_ack
        self.shared.place_last(consumer)
        self.watches = True
        self.timeouts.expect(timeout_of(consumer.queue, consumer))
        try:
            consumer.queue.subscribe(consumer)
        except InternalError:
            del self.consumers[consumer.tag]  # the log of a stream could not be read
            raise

    def _readable(self, name: str) -> BaseQueue:
        name = self.queue_name(name)
        self.connection.access.check("read", "queue", name)
        return self.vhost.declarations.queue(name, self.connection)

    def cancel(self, tag: str) -> None:
        """End a consumer; what it holds unacked stays so. Unknown tags are ignored.

        (`basic.cancel`)
        """
        with self.guard:
            self.ensure_open()
            consumer = self.consumers.pop(tag, None)
            if consumer is None:
                return
            consumer.queue.unsubscribe(consumer)
            if self.reply is consumer.queue:
                self.drop_reply_queue()

    def get(self, queue: str, no_ack: bool = False) -> GetOk | None:
        """Take the head of a queue; None when nothing is ready (`basic.get`).

        Prefetch does not apply. Raises as `consume` does.
        """
        if not self.acquire(False):
            self.vhost.broker.wait_for_guard(self.guard)
        try:
            source = self.source
            if source is None or source.name != queue or source.deleted:
                source = self._choose_source(queue)
            if source.settings.expires is not None:
                source.touch()
            if not source.expiring or not source.is_late:
                return self._take(source, no_ack)
        finally:
            self.release()
        self.connection.finish(source.expire_head)
        with self.guard:
            self.ensure_open()
            return self._take(source, no_ack)

    def _choose_source(self, name: str) -> BaseQueue:
        self.ensure_open()
        source = self._readable(name)
        check_get(source)
        self.source = source
        self.watches = True  # its deliveries may time out sooner than others
        return source

    def _take(self, source: BaseQueue, no_ack: bool) -> GetOk | None:
        entry = source.get()
        if entry is None:
            source.gets_in_vain += 1
            return None
        source.gets += 1
        self.gets += 1
        self.last_tag = entry.tag = tag = self.last_tag + 1
        entry.consumer = None
        if no_ack:
            source.gets_unacked += 1
            self.gets_unacked += 1
            source.settle(entry)
        else:
            if source.ledger is not None:
                source.ledger.handed(entry)
            self.unacked[tag] = entry
            source.handed += 1
            if self.watches:
                self.delivered(entry)
        behind = source.count_behind(entry)
        if source.expiring:
            source.expire_head()
            if no_ack or source.kind == "classic":  # else a quorum queue counts before it looks
                behind = source.count_behind(entry)
        return GetOk(entry, behind)

    def drop_reply_queue(self) -> None:
        """The direct reply-to address of the channel, if it has one, is dead from now on."""
        if self.reply is not None:
            self.vhost.replies.pop(self.reply.name, None)
            self.reply.delete()
            self.reply = None

    def access_changed(self) -> None:
        """The connection may do other things now: consumers that may not read are cancelled."""
        self.source = None
        self.choose_path()
        for consumer in list(self.consumers.values()):
            queue = consumer.queue
            if queue.keeps and not self.connection.access.allows("read", queue.name):
                del self.consumers[consumer.tag]
                queue.unsubscribe(consumer)
                self.connection.send(Cancelled(self, consumer.tag))

    # -- settling

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Settle a delivery, or all up to and including it (`basic.ack`).

        Tag 0 with `multiple` means all, even if there is none. Raises PreconditionFailed for
        another tag that is not outstanding on this channel, also with `multiple`.
        """
        if multiple:
            with self.guard:
                self._settle(tag, True, "ack")
            self.finish()
            return
        if not self.acquire(False):
            self.vhost.broker.wait_for_guard(self.guard)
        try:
            if self.transaction is not None:
                self._settle(tag, False, "ack")
                return
            entry = self.unacked.pop(tag, None)
            if entry is None:
                raise self._unknown(tag)
            queue = entry.queue
            queue.acked += 1
            if queue.ledger is not None:
                queue.ledger.left(entry)
            consumer = entry.consumer
            if consumer is None:
                return
            consumer.credit += 1
            if self.shared.most is not None:
                self._acked(consumer)
            elif consumer.paused and (
                not self.connection.congested or consumer is queue.consumers.yielding
            ):
                consumer.queue.pump(consumer)
        finally:
            self.release()

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Return a delivery to its place, or dead-letter it; or all up to it (`basic.nack`)."""
        with self.guard:
            self._settle(tag, multiple, "nack", requeue)
        self.finish()

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Return a delivery to its place, or dead-letter it (`basic.reject`)."""
        with self.guard:
            self._settle(tag, False, "reject", requeue)

    def recover(self, requeue: bool = True) -> None:
        """Return everything unacked on this channel to its place (`basic.recover`)."""
        with self.guard:
            self.ensure_open()
            if not requeue and not self.vhost.profile.recover_without_requeue:
                raise NotImplementedByBroker("requeue=false")
            entries = list(self.unacked.values())
            self.unacked.clear()
            self.connection.withdraw(self)
            self.settle(Settlement(entries, "recover", requeue=True))
        self.finish()

    def accept(self, tags: Iterable[int]) -> None:
        """Settle deliveries of consumers that say how many they want: see `credit`.

        Tags that are not outstanding are passed over.
        """
        credit.settle(self, tags, "ack")

    def put_back(self, tags: Iterable[int]) -> None:
        """Return deliveries that no application has seen to their places, at once.

        No transaction has a part in that. Tags that are not outstanding are passed over.
        """
        credit.settle(self, tags, "unseen", requeue=True)

    def _settle(self, tag: int, multiple: bool, cause: str, requeue: bool = False) -> None:
        self.ensure_open()
        tags = self._meant(tag, multiple)
        unacked = self.unacked
        all_of_them = len(tags) == len(unacked)
        entries = list(unacked.values()) if all_of_them else [unacked[each] for each in tags]
        if cause != "ack":
            for queue in {*map(_queue, entries)}:
                check_reject(queue)
        if all_of_them:
            unacked.clear()
        else:
            for each in tags:
                del unacked[each]
        settlement = Settlement(entries, cause, requeue)
        if self.transaction is not None:
            self.transaction.settled.append(settlement)
        else:
            self.settle(settlement)

    def _meant(self, tag: int, multiple: bool) -> list[int]:
        """The unacked deliveries that a tag means."""
        if not multiple:
            if tag not in self.unacked:
                raise self._unknown(tag)
            return [tag]
        if not tag:
            return list(self.unacked)
        if tag not in self.unacked:  # however many lower ones there are
            raise self._unknown(tag)
        meant = list(takewhile(lambda outstanding: outstanding <= tag, self.unacked))
        self._close_up(meant[0])
        return meant

    def _unknown(self, tag: int) -> Exception:
        self.ensure_open()
        return PreconditionFailed(f"unknown delivery tag {tag}")

    def _close_up(self, first: int) -> None:
        """Build `unacked` anew when searches from its beginning, where `first` is, take long.

        A dict keeps the places of what was taken out: of 100,000 deliveries that are acked one by
        one with `multiple`, each search would pass over all that were acked before.
        """
        self._passed += max(first - self._beginning, 0)
        if self._passed > 1000 + 32 * len(self.unacked):
            self.unacked = dict(self.unacked.items())  # dict(unacked) may copy the empty places
            self._beginning, self._passed = first, 0

    def settle(self, settlement: Settlement) -> None:
        """Carry a settlement out, and resume the consumers that have credit again.

        A large one goes to the `SettlementBacklog`, which carries it out in pieces.
        """
        if self.shared.most is not None:
            self.shared.settled(sum(entry.consumer is not None for entry in settlement.entries))
        much = settlement.much or len(settlement.entries) > self.vhost.most
        if much and settlement.entries:
            self.vhost.unsettled.add(self, settlement)
            return
        self.carry_out(settlement)
        if self.shared.most is not None:  # else only those have credit again that have settled
            self.resume()

    def carry_out(self, settlement: Settlement) -> None:
        """Tell the queues of a settlement, or of a piece of one."""
        for entries in groups(settlement):
            self._settle_group(entries, settlement)

    def _settle_group(self, entries: list[Entry], settlement: Settlement) -> None:
        queue, consumer = entries[0].queue, entries[-1].consumer
        if settlement.cause == "ack":
            queue.acked += len(entries)
        else:
            queue.came_back += len(entries)
        able: Consumer | None = None
        if consumer is not None:
            # Not all are its own after one of the same name that has ended.
            own = sum(entry.consumer is consumer for entry in entries)
            able = consumer if self._has_settled(consumer, own) else None
        if settlement.requeue and not queue.deleted:
            queue.requeued += len(entries)
            if able is not None:
                queue.consumers.admit((able,))
            queue.requeue(entries, settlement.cause)
            return
        if able is not None and queue.consumers.has_kept_place(able):
            queue.consumers.admit((able,))
            able = None
        for entry in entries:
            if settlement.cause == "ack" or queue.deleted:
                queue.settle(entry)
            else:
                queue.drop(entry, "rejected")
        if able is not None:
            queue.pump(able)

    def _has_settled(self, consumer: Consumer, count: int) -> bool:
        """A consumer holds so many less; whether its queue has to look at it again."""
        if consumer.credited:
            consumer.full -= count
        else:
            consumer.credit += count
            if self.may_go_on(consumer):
                return True
        return consumer is consumer.queue.consumers.yielding

    def finish(self) -> None:
        """Wait until the backlog of settlements is carried out, where a thread may wait.

        Not to be called under the lock, or nobody else is served meanwhile.
        """
        if self.vhost.unsettled:
            self.connection.finish(self.vhost.unsettled.go_on)

    def handed_out(self) -> Iterator[Entry]:
        """What is unacked, or settled but not committed."""
        settled = () if self.transaction is None else self.transaction.settled
        return chain(self.unacked.values(), *[each.entries for each in settled])

    # -- credit

    def qos(self, prefetch_count: int, global_: bool = False, prefetch_size: int = 0) -> None:
        """Limit how many deliveries may be unacked (`basic.qos`).

        Args:
            prefetch_count: 0 for no limit, at most 65,535.
            global_: False: for each consumer started on this channel from now on, and no limit
                for all of them together any more. True: for all consumers of the channel
                together, besides their own limits, where the profile has that.
            prefetch_size: must be 0.
        """
        with self.guard:
            self.ensure_open()
            if prefetch_size:
                raise NotImplementedByBroker(f"prefetch_size!=0 ({prefetch_size})")
            if not 0 <= prefetch_count <= 0xFFFF:
                raise ValueError(f"prefetch_count must be 0 to 65535, not {prefetch_count}")
            if global_ and self.vhost.profile.global_qos:
                self._share(prefetch_count or None)
            else:
                self.prefetch = prefetch_count
                if self.shared.most is not None:
                    self._share(None)

    def _share(self, limit: int | None) -> None:
        self.shared.set(limit, len(self.unacked))
        self.watches = True
        for queue in {consumer.queue for consumer in self.consumers.values() if consumer.shares}:
            queue.limit_changed()
        for consumer in self.consumers.values():
            if not self.may_take(consumer):
                consumer.queue.consumers.pause(consumer)
        self.resume()

    def may_take(self, consumer: Consumer) -> bool:
        """Whether a consumer of this channel has credit."""
        if self.closed or self.connection.closed:
            return False
        if self.connection.congested and consumer.queue.keeps:
            return False
        if consumer in self.shared.crowd and self.shared.is_reached:
            return False
        return consumer.credit > 0

    def may_go_on(self, consumer: Consumer) -> bool:
        """Whether a consumer had to wait, and has credit now."""
        if consumer in consumer.queue.consumers.stopped:
            return not self.shared.is_reached
        return consumer.paused and self.may_take(consumer)

    def delivered(self, entry: Entry) -> None:
        """Note a delivery for the shared limit and the timeouts; called while `watches` is set."""
        consumer = entry.consumer
        limited = self.shared.most is not None
        if limited and consumer is not None and consumer.shares:
            # Served last, so its queue is resumed last: queues share the limit in turn.
            self.consumers[consumer.tag] = self.consumers.pop(consumer.tag)
            self.shared.delivered(consumer)
        self._watch_timeouts(entry)
        self.watches = limited

    def _acked(self, consumer: Consumer) -> None:
        """One delivery to a consumer is settled, and there is a shared limit."""
        self.shared.settled(1)
        if consumer is consumer.queue.consumers.yielding:
            consumer.queue.pump(consumer)
        among = {consumer: None, **self.shared.crowd}
        self.resume(sorted(among, key=_place) if len(among) > 1 else among)

    def resume(self, among: Iterable[Consumer] | None = None) -> None:
        """Let paused consumers go on that have credit again.

        All consumers of a queue are admitted before it deals, or the first one would go before one
        of a higher priority. `among` are the candidates, in the order of their places; None: all.
        """
        paused: dict[BaseQueue, list[Consumer]] = {}
        for consumer in self.consumers.values() if among is None else among:
            if consumer.paused and self.may_take(consumer):
                paused.setdefault(consumer.queue, []).append(consumer)
        for queue, consumers in paused.items():
            self.shared.feed(consumers[0].place)
            queue.consumers.admit([each for each in consumers if self.may_take(each)])
            queue.pump()
        self.shared.feed()

    # -- acks that do not come

    def _watch_timeouts(self, entry: Entry) -> None:
        """An entry was handed out: look every so often whether it is acked."""
        timeouts, vhost = self.timeouts, self.vhost
        timeouts.expect(timeout_of(entry.queue, entry.consumer))
        if self.source is not None:
            timeouts.expect(timeout_of(self.source, None))
        for other in () if timeouts.running else self.consumers.values():
            timeouts.expect(timeout_of(other.queue, other))
        shortest, timeouts.expected = timeouts.expected, None
        if shortest is not None:
            timeouts.watch(vhost.timers, vhost.now(), self.last_tag, shortest, self._check_timeouts)

    def _check_timeouts(self, now: int) -> None:
        first = next(iter(self.unacked), None)
        if first is None:
            self.timeouts.stop()
            self.watches = True
            return
        self.timeouts.pass_over(now)
        overdue = self.timeouts.overdue(
            now, self.unacked, lambda entry: timeout_of(entry.queue, entry.consumer)
        )
        if overdue is None:
            self.timeouts.note(now, self.last_tag, first)
            return
        entry, timeout = overdue
        if self.vhost.profile.consumer_timeout_cancels and entry.consumer is not None:
            self._cancel_overdue(entry.consumer)
            self.timeouts.note(now, self.last_tag, first)
            return
        self.end(
            PreconditionFailed(
                f"delivery acknowledgement on channel {self.number} timed out. "
                f"Timeout value used: {timeout} ms. This timeout value can be configured, see "
                "consumers doc guide to learn more"
            )
        )

    def _cancel_overdue(self, consumer: Consumer) -> None:
        tags = [tag for tag, entry in self.unacked.items() if entry.consumer is consumer]
        entries = [self.unacked.pop(tag) for tag in tags]
        self.connection.withdraw(self, consumer)
        self.consumers.pop(consumer.tag, None)
        consumer.queue.unsubscribe(consumer)
        self.connection.send(Cancelled(self, consumer.tag))
        self.settle(Settlement(entries, "lost", requeue=True))

    # -- the end

    def end(self, error: AMQPError) -> None:
        """The broker closes the channel by itself, and says why."""
        self.close()
        self.connection.send(ChannelClosed(self, error))

    def close(self) -> None:
        """Close the channel: its consumers end, and what is unacked goes back to its place.

        Closing twice does nothing (`channel.close`).
        """
        if self.vhost.broker.elsewhere:
            self.closed = True
            return
        with self.guard:
            if not self.closed:
                left = self.leave()
                self.connection.withdraw(self)
                self.give_back(left)
                self.connection.channels.remove(self)
        self.finish()

    def leave(self) -> list[BaseQueue]:
        """First part of closing: nothing comes in any more, and no queue deals to it.

        Returns the queues that it consumed from: others there may have their turn now.
        """
        self.closed = True
        self.source = None
        self.choose_path()
        self.timeouts.stop()
        self.vhost.gone.update(answers(self))
        self.vhost.broker.churn.channel_closed += 1
        left: list[BaseQueue] = []
        for consumer in list(self.consumers.values()):
            del self.consumers[consumer.tag]
            consumer.queue.lose(consumer)
            left.append(consumer.queue)
        self.drop_reply_queue()
        if self.gate.on:
            self.gate.interrupt()  # a thread may wait to publish here
        return left

    def give_back(self, left: list[BaseQueue], much: bool = False) -> None:
        """Second part of closing: what is unacked goes back, to consumers who are still there.

        `left` are the queues that `leave` returned; `much` as in `Settlement`.
        """
        if self.transaction is not None:
            self._take_back(self.transaction.settled)
            self.transaction = None
        entries = list(self.unacked.values())
        self.unacked.clear()
        self.settle(Settlement(entries, "lost", requeue=True, much=much))
        for queue in left:
            if not queue.deleted:
                queue.pump()

    def _check(self) -> None:
        assert list(self.unacked) == sorted(self.unacked), "tags out of order"
        assert self.plain <= (not self.closed), "a closed channel on the fast path"


def _is_kept(queues: tuple[BaseQueue, ...]) -> bool:
    """Whether a queue keeps also what was not published to outlive the broker."""
    return any(queue.place is not None and queue.place.keeps_all for queue in queues)


# -- what a publish has to pass, in the order of RabbitMQ's `rabbit_channel`


def _owned(channel: Channel, properties: Properties) -> Properties:
    """Properties that a message can keep, even if the publisher changes its headers afterwards."""
    headers, is_logged = properties.headers, channel.journal is not None
    if properties.checked:
        if is_logged:
            encoded_once(properties)
        if properties.reused and headers:
            own = properties.with_headers(copy_table(headers))
            own.encoded, own.packed = properties.encoded, properties.packed
            return own
        properties.checked = False  # from here on consumers have the headers
        return properties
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
        _cannot_be_carried(channel, error)
        return properties.with_headers(headers and dict(headers))
    if headers:
        properties = properties.with_headers(copy_table(headers))
    else:
        properties.checked = True
    if is_logged:
        properties.encoded = encoded
    return properties


def _cannot_be_carried(channel: Channel, error: Exception) -> None:
    """Raise why AMQP cannot carry a value; only warn where no socket or log has to carry it."""
    if not channel.is_in_memory:
        raise error
    warn_user(f"{error}: only a broker in memory takes that, and no server or log")


def checked_message(
    channel: Channel, exchange: str, routing_key: str, properties: Properties, body: bytes
) -> Message:
    """The message of a publish. Raises AMQPError where the channel may not publish it."""
    check_name("routing key", routing_key)
    check_size(len(body), channel.max_message_size)
    channel.connection.access.check("write", "exchange", exchange)
    channel.vhost.declarations.check_publishable(exchange)
    profile = channel.vhost.profile
    if profile.sender_checked_first:
        _check_topic(channel, exchange, routing_key)
    if properties.reply_to == PSEUDO_QUEUE:
        if channel.reply is None:
            raise PreconditionFailed("fast reply consumer does not exist")
        properties = properties.replace(reply_to=channel.reply.name)
    if profile.sender_checked_first:
        _check_user(channel, properties)
    message = inspected(exchange, routing_key, properties, body)
    if not profile.sender_checked_first:
        _check_topic(channel, exchange, routing_key, message.copies)
        _check_user(channel, properties)
    mode = properties.delivery_mode
    if mode not in USUAL_MODES and not profile.delivery_mode_above_2:
        raise noted(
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
    if user not in {None, connection.user} and not connection.impersonates:
        raise PreconditionFailed(
            f"user_id property set to '{user}' but authenticated user was '{connection.user}'"
        )
