"""A channel as the client's user holds it.

Its methods are AMQP's without the class (`ack`, `declare_queue`, `qos`), and once more by the names
and in the order of arguments of Kombu and py-amqp (`basic_ack`); errors are those of the broker, by
reply code. What is called per message belongs to the transport's channel and is bound here once, so
that calling it costs nothing; what outlives a lost connection is remembered.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from minibroker.wire.amqp import spec
from minibroker.wire.properties import FIELDS

from .exceptions import (
    MessageNacked,
    MessageReturned,
    NotImplementedByBroker,
    RecoverableConnectionError,
)
from .message import Message, ReceivedMessage, SettledMessage, returned_error
from .queue_arguments import to_rabbitmq_queue_arguments
from .resilience.channel_state import ChannelState, StartedConsumer
from .resilience.leaving import nothing
from .resilience.recovery import reopen_channel, select_modes
from .resilience.steps import run
from .transport.base import Arguments, Declared, Delivery, Listener, Returned, TransportChannel
from .transport.base import Connection as TransportConnection
from .transport.property_records import table_of

if TYPE_CHECKING:
    from .connection import Connection
    from .connection_pool import ChannelPool
    from .consumer import Consumer
    from .producer import Producer

_BOUND = ("ack", "nack", "reject")
"""What a channel takes from the transport's as it is."""


class Channel(ChannelState):
    """One channel of a connection. Several threads may use it, but one for each is faster.

    As in AMQP an error closes the channel that caused it: `closed` is true, and what was unacked is
    back in its queue. The next call, or the next `drain_events`, opens it again with its consumers,
    prefetch and modes. So it is when the connection is lost and made again: see `recovery`. `with`
    closes it for good.
    """

    __slots__ = (
        "__weakref__", "_batches", "_unheard_returns", "_window", "ack", "busy", "connection",
        "current", "ended", "events", "nack", "pool", "reject", "returned", "returning", "send",
        "unanswered",
    )  # fmt: skip

    ack: Callable[..., None]
    nack: Callable[..., None]
    reject: Callable[..., None]
    send: Callable[[str, str, bytes, Any, bool, float | None], object]
    """Publish with a record made by `raw.properties`; in confirm mode, wait for the confirm."""

    def __init__(
        self, connection: Connection, transport: TransportConnection, confirm: bool = False
    ) -> None:
        """Open a channel of a transport's connection; with `confirm` in confirm mode."""
        super().__init__(connection.topology)
        self.connection = connection
        self.pool: ChannelPool | None = None
        """The pool that it goes back to."""
        self.events: dict[str, set[Callable[..., object]]] = {"basic_return": set()}
        """Callbacks `(exception, exchange, routing_key, message)` for messages that come back."""
        self.returned: list[MessageReturned] = []
        self.returning: AbstractContextManager[object] = threading.RLock()
        """Held by the one thread that waits for the confirm of a mandatory message, where nobody
        listens to returns: what comes back has no number, and is that one."""
        self._unheard_returns = False
        """Whether a message may come back whose publisher waits no more."""
        self._batches: list[int] = []
        """The sizes of the batches that are open: those of several threads end in any order."""
        self._window = connection.confirm_window
        self.unanswered = 0
        """How many publishes had no confirm when an error or a loss closed the channel."""
        self.busy = False
        """Whether a consumer has a message in its callbacks."""
        self.ended = False
        """Whether an error has closed `current`. The next call opens another."""
        self.current: TransportChannel
        """The transport's channel, which may be closed."""
        self.attach(transport)
        connection.channels.add(self)
        if confirm:
            self.confirm_select()

    def attach(self, transport: TransportConnection) -> None:
        """Open it on a transport's connection: the first one, or a new one after a loss.

        Delivery tags go on from those of the lost one, so that a late ack cannot mean another
        delivery: it raises `LeaseLost`.
        """
        raw: TransportChannel | None = None

        def ended() -> None:
            if raw is self.current:
                self._on_ended()

        old: TransportChannel | None = getattr(self, "current", None)
        raw = transport.channel(Listener(self._on_returned, self._on_cancelled, ended=ended))
        if old is not None:
            raw.go_on_from(old)
            run(select_modes(self, raw))
            if self.confirming and self.connection.buffer is None and (self.ended or self._window):
                # With refusals that nobody has heard of. It does not wait: no more are outstanding.
                self.unanswered += old.unconfirmed + len(old.wait_for_confirms(old.unconfirmed))
        self.current = raw
        self.ended = False
        self.send = self._sender()
        self.ack = raw.ack
        self.nack = raw.nack
        self.reject = raw.reject

    @property
    def channel_id(self) -> int:
        """Its number on its connection, from 1."""
        return self.current.channel_id

    @property
    def closed(self) -> bool:
        """Whether it was closed, from here or by an error that nothing was called after."""
        return self.current.closed

    @property
    def raw(self) -> TransportChannel:
        """The transport's channel to call now."""
        if self.ended:
            self.go_on()
        return self.current

    # -- after an error

    def _on_ended(self) -> None:
        """The broker has closed it for an error."""
        self.ended = True
        connection = self.connection
        for name in _BOUND:
            setattr(self, name, partial(self._call_anew, name))
        if connection.buffer is None or self.transactional:  # else that is in another's hands
            self.send = partial(self._call_anew, "send")
        if self.consumers:
            connection.go_on_with_next_event()

    def _call_anew(self, name: str, *args: Any, **named: Any) -> Any:
        """Call what is bound to the transport's channel, on another one."""
        self.go_on()
        return getattr(self, name)(*args, **named)

    def go_on(self) -> None:
        """Open it again, with its modes, prefetch and consumers, if an error has closed it.

        Raises that error if nobody was told yet.
        """
        with self.connection.lock:
            if not self.ended:
                return
            with suppress(RecoverableConnectionError):
                # A closed channel says why, once, or else that it is closed.
                self.current.call(spec.BasicRecover(requeue=True))
            run(reopen_channel(self, self.connection.link))
            self._tell_missed()

    def Producer(self, *args: Any, **kwargs: Any) -> Producer:  # noqa: N802 -- Kombu's name
        """A `Producer` on this channel; arguments as there."""
        return self.connection.Producer(self, *args, **kwargs)

    def Consumer(self, queues: Any = None, *args: Any, **kwargs: Any) -> Consumer:  # noqa: N802 -- Kombu's name
        """A `Consumer` on this channel; arguments as there."""
        return self.connection.Consumer(queues, self, *args, **kwargs)

    # -- declaring

    def _declare(self, method: spec.MethodRecord) -> Any:
        """Call the broker, and note what comes back after a reconnect."""
        answer = self.raw.call(method)
        self.topology.note(method, answer)
        if isinstance(method, spec.QueueDelete | spec.ExchangeDelete):
            self.connection.declared_entities.clear()
        return answer

    def declare_exchange(  # noqa: PLR0913 -- the fields of exchange.declare
        self,
        name: str,
        type: str = "direct",  # noqa: A002 -- the field's name in AMQP
        *,
        passive: bool = False,
        durable: bool = False,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Arguments = None,
    ) -> None:
        """Create an exchange, or check that it is there and the same (`exchange.declare`)."""
        self._declare(spec.ExchangeDeclare(
            name, type, passive, durable, auto_delete, internal, arguments=table_of(arguments)
        ))  # fmt: skip

    def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        """Delete an exchange (`exchange.delete`); with `if_unused` not when it has bindings."""
        self._declare(spec.ExchangeDelete(name, if_unused))

    def bind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Route from exchange `source` to exchange `destination` (`exchange.bind`)."""
        table = table_of(arguments)
        self._declare(spec.ExchangeBind(destination, source, routing_key, arguments=table))

    def unbind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Undo `bind_exchange` (`exchange.unbind`)."""
        table = table_of(arguments)
        self._declare(spec.ExchangeUnbind(destination, source, routing_key, arguments=table))

    def declare_queue(
        self,
        name: str = "",
        *,
        passive: bool = False,
        durable: bool = False,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: Arguments = None,
    ) -> Declared:
        """Create a queue, or check that it is there and the same (`queue.declare`).

        An empty name lets the broker make one, which the answer has.
        """
        declared: Declared = self._declare(spec.QueueDeclare(
            name, passive, durable, exclusive, auto_delete, arguments=table_of(arguments)
        ))  # fmt: skip
        return declared

    def bind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Route from an exchange to a queue (`queue.bind`)."""
        table = table_of(arguments)
        self._declare(spec.QueueBind(queue, exchange, routing_key, arguments=table))

    def unbind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Undo `bind_queue` (`queue.unbind`)."""
        self._declare(spec.QueueUnbind(queue, exchange, routing_key, table_of(arguments)))

    def purge_queue(self, name: str) -> int:
        """Remove all ready messages of a queue; returns how many (`queue.purge`)."""
        purged: spec.QueuePurgeOk = self.raw.call(spec.QueuePurge(name))
        return purged.message_count

    def delete_queue(self, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
        """Delete a queue and return how many messages it held (`queue.delete`)."""
        deleted: spec.QueueDeleteOk = self._declare(spec.QueueDelete(name, if_unused, if_empty))
        return deleted.message_count

    # -- publishing

    def confirm_select(self, nowait: bool = False) -> None:
        """Put the channel in confirm mode: from now on `publish` waits for the broker's answer.

        With the transport option `confirm_window` it does so only when more than that many
        publishes have no answer; see `wait_for_confirms`. `nowait` changes nothing.
        """
        self.raw.call(spec.ConfirmSelect())
        self.confirming = True
        self.send = self._sender()

    def adapt(self, size: int, begins: bool) -> None:
        """A batch of this size begins or ends: the last one that is open says the window."""
        if begins:
            if not self._window and self.connection.buffer is None:
                _ = self.raw
                self.unanswered = 0  # who published those has had their errors
            self._batches.append(size)
        else:
            self._batches.remove(size)
        self._unheard_returns = True
        self.send = self._sender()

    def _sender(self) -> Callable[[str, str, bytes, Any, bool, float | None], object]:
        """How to publish in the present mode."""
        self._window = next(reversed(self._batches), self.connection.confirm_window)
        buffer = self.connection.buffer
        if buffer is not None and not self.transactional:
            buffer.channel = self
            return buffer.send
        if self.ended:
            return partial(self._call_anew, "send")
        if self.transactional:
            return self._send_into_transaction
        if not self.confirming:
            return self.current.publish
        return self.send_windowed if self._window else self.send_confirmed

    def _send_into_transaction(self, *message: Any) -> None:
        raw = self.current
        try:
            raw.publish(*message)
        except BaseException:
            if raw.lost and not self.connection._is_retrying():
                self.holder = None  # who hears of it begins anew
            raise
        if self.holder is None:
            self.holder = raw

    def publish(  # noqa: PLR0913 -- the fields of basic.publish and the two times to wait
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: dict[str, Any] | None = None,
        mandatory: bool = False,
        timeout: float | None = None,
        confirm_timeout: float | None = None,
    ) -> None:
        """Publish bytes as they are. `properties` has AMQP's names, `headers` among them.

        Seconds: `timeout` bounds the wait while the broker takes no messages (`PublisherBlocked`),
        `confirm_timeout` that for the confirm (`TimeoutError`). In confirm mode `MessageNacked`
        says that the broker refused the message, and `MessageReturned` that a mandatory one came
        back, unless a callback in `events["basic_return"]` was told.
        """
        record = self.raw.properties(properties or {})
        self.publish_record(
            exchange, routing_key, body, record, mandatory, timeout, confirm_timeout
        )

    def publish_record(  # noqa: PLR0913 -- as publish
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        record: Any,
        mandatory: bool,
        timeout: float | None,
        confirm_timeout: float | None,
    ) -> None:
        """`publish`, with a record made by `raw.properties`."""
        if self.ended:
            self.go_on()
        if confirm_timeout is not None and self.confirming:
            self.send_confirmed(
                exchange, routing_key, body, record, mandatory, timeout, confirm_timeout
            )
        else:
            self.send(exchange, routing_key, body, record, mandatory, timeout)

    def send_confirmed(  # noqa: PLR0913 -- as publish
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        record: Any,
        mandatory: bool = False,
        timeout: float | None = None,
        confirm_timeout: float | None = None,
    ) -> None:
        """`publish` in confirm mode, with a record made by `raw.properties`."""
        raw = self.current
        publish, confirmed = raw.publish, raw.confirmed
        if mandatory and not self.hears_returns:
            with self.returning:
                of_others, self._unheard_returns = self._unheard_returns, True
                number = publish(exchange, routing_key, body, record, True, timeout)
                if of_others and not self._window:
                    self.returned.clear()
                ok = confirmed(number, confirm_timeout)
                self._unheard_returns = False
                if ok and self.returned:
                    raise self.returned.pop(0)
        else:
            number = publish(exchange, routing_key, body, record, mandatory, timeout)
            ok = confirmed(number, confirm_timeout)
        if not ok:
            raise MessageNacked(
                f"the broker refused the message to exchange {exchange!r} "
                f"with routing key {routing_key!r}",
                number,
            )

    def send_windowed(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        record: Any,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> None:
        """`publish` with a window: it waits, for half of the window, only when that is full.

        What it raises then is about earlier messages; this one is published.
        """
        raw = self.current
        raw.publish(exchange, routing_key, body, record, mandatory, timeout)
        if raw.unconfirmed >= self._window:
            self.wait_for_confirms(self._window // 2)

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> None:
        """Wait until at most so many publishes of this channel have no answer.

        `TimeoutError` after `timeout` seconds; `MessageNacked` when the broker refused one since
        the last time, `MessageReturned` when a mandatory one came back and nobody was told.
        `RecoverableConnectionError` when an error closed the channel before there was an answer.
        """
        if self.connection.buffer is not None:
            self.connection.buffer.flush(timeout)
            return
        raw = self.raw
        if self.unanswered:
            count, self.unanswered = self.unanswered, 0
            raise RecoverableConnectionError(
                f"{count} messages were not confirmed when an error closed the channel"
            )
        refused = raw.wait_for_confirms(outstanding, timeout)
        if refused:
            raise MessageNacked(f"the broker refused {len(refused)} messages", refused[0])
        if self.returned:
            with self.returning:  # or it is that of a thread which waits for it
                if self.returned:
                    raise self.returned.pop(0)

    def _on_returned(self, returned: Returned) -> None:
        error = self.tell_returned(returned)
        if error is None:
            return
        if not self.confirming:
            raise error
        self.returned.append(error)

    @property
    def hears_returns(self) -> bool:
        """Whether somebody listens to what comes back."""
        return bool(self.events["basic_return"])

    def tell_returned(self, returned: Returned) -> MessageReturned | None:
        """Tell those who listen that a message came back; the error if there is nobody."""
        error = returned_error(returned)
        callbacks = tuple(self.events["basic_return"])
        for callback in callbacks:
            callback(error, error.exchange, error.routing_key, error.message)
        return None if callbacks else error

    # -- consuming

    def tx_select(self) -> None:
        """Put the channel in transaction mode (`tx.select`)."""
        self.raw.call(spec.TxSelect())
        self.transactional = True
        self.send = self._sender()

    def tx_commit(self) -> None:
        """Publish and settle what was held since the last commit (`tx.commit`).

        It rolls back and raises `ConnectionLost` if publishes of the transaction went with a
        connection that was made anew without an error: by `recover`, a retry or the outbox. It
        rolls back and raises `PreconditionFailed` if an error has closed their channel.
        """
        run(self._end_transaction(lambda call: call(self.raw), commit=True))

    def tx_rollback(self) -> None:
        """Forget what was held since the last commit (`tx.rollback`)."""
        run(self._end_transaction(lambda call: call(self.raw), commit=False))

    def qos(self, prefetch_count: int, global_: bool = False, prefetch_size: int = 0) -> None:
        """Limit unacked deliveries, per consumer started later or for the channel; 0: no limit."""
        qos = spec.BasicQos(prefetch_size, prefetch_count, global_)
        self.raw.call(qos)
        self._note_qos(qos)

    def recover(self, requeue: bool = True) -> None:
        """Put all unacked deliveries of the channel back in their places (`basic.recover`)."""
        self.raw.call(spec.BasicRecover(requeue))

    def consume(  # noqa: PLR0913 -- the fields of basic.consume
        self,
        queue: str,
        callback: Callable[[Delivery], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
        on_cancel: Callable[[str], object] | None = None,
    ) -> str:
        """Start a consumer and return its tag; `callback` gets the deliveries as they come.

        `on_cancel` is called with the tag when the broker cancels the consumer.
        """
        started = StartedConsumer(queue, callback, no_ack, exclusive, arguments, self.prefetch)
        started.follow(self.topology)
        given: str = started.start(self.raw, tag)
        self.consumers[given] = started
        if on_cancel is not None:
            self.cancel_callbacks[given] = on_cancel
        return given

    def cancel(self, tag: str) -> None:
        """Stop a consumer. What it has not settled yet stays unacked; unknown tags are fine.

        As with Kombu, its callback gets what came before the broker answered. If it raises, or one
        of the channel's callbacks is at work, the rest is back in its queue when this returns.
        """
        self.leave(tag, hand_over=not self.busy)

    def leave(
        self,
        tag: str,
        held: Callable[[], Iterable[Delivery]] = nothing,
        *,
        hand_over: bool = False,
    ) -> None:
        """Stop a consumer. What came for it is back in its queue, in order, when this returns.

        So is what `held` returns then: deliveries that its callback has kept for later. With
        `hand_over` the callback gets what came, as in any case what came without acks. See
        `leaving.stop_consumer` for errors.
        """
        run(self._leave(self.current, tag, held, hand_over))

    def _is_consumed(self, queue: str) -> bool:
        return any(
            started.queue == queue
            for channel in self.connection.open_channels()
            for started in list(channel.consumers.values())
        )

    def leave_all(self) -> None:
        """Stop its consumers, as `leave`: somebody else is going to use the channel."""
        for tag in list(self.consumers):
            self.leave(tag)

    def get(self, queue: str, no_ack: bool = False) -> Message | None:
        """Fetch the first ready message of a queue, None when there is none."""
        fetched = self.raw.get(queue, no_ack)
        if fetched is None:
            return None
        build = SettledMessage if no_ack else ReceivedMessage
        message = build(fetched.delivery, self)
        message.left = fetched.message_count
        return message

    def _queue_is_gone(self, tag: str) -> None:
        super()._queue_is_gone(tag)
        self.connection.declared_entities.clear()

    def missed(self, tag: str) -> None:
        """A consumer did not come back. That is told when all else has: see `_tell_missed`."""
        self._queue_is_gone(tag)

    def _tell_missed(self) -> None:
        for tag in list(self.cancel_callbacks):
            if tag not in self.consumers:
                self._on_cancelled(tag)

    # -- the same by the names of Kombu and py-amqp
    #
    # `nowait` is accepted, and the reply is waited for all the same, so that an error is raised
    # where it belongs. Defaults are py-amqp's: what is declared is transient, and goes when nobody
    # uses it.

    @property
    def is_open(self) -> bool:
        """Whether it can be used."""
        return self.ended or not self.current.closed

    def exchange_declare(  # noqa: PLR0913 -- its fields in AMQP
        self, exchange: str, type: str = "direct", passive: bool = False,  # noqa: A002 -- AMQP's
        durable: bool = False, auto_delete: bool = True, nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """`declare_exchange`."""
        self.declare_exchange(
            exchange, type, passive=passive, durable=durable, auto_delete=auto_delete,
            arguments=arguments,
        )  # fmt: skip

    def exchange_delete(self, exchange: str, if_unused: bool = False, nowait: bool = False) -> None:
        """`delete_exchange`."""
        self.delete_exchange(exchange, if_unused)

    def exchange_bind(
        self, destination: str, source: str = "", routing_key: str = "", nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """`bind_exchange`."""
        self.bind_exchange(destination, source, routing_key, arguments)

    def exchange_unbind(
        self, destination: str, source: str = "", routing_key: str = "", nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """`unbind_exchange`."""
        self.unbind_exchange(destination, source, routing_key, arguments)

    def queue_declare(  # noqa: PLR0913 -- its fields in AMQP
        self, queue: str = "", passive: bool = False, durable: bool = False,
        exclusive: bool = False, auto_delete: bool = True, nowait: bool = False,
        arguments: Arguments = None,
    ) -> Declared:  # fmt: skip
        """`declare_queue`: `(queue, message_count, consumer_count)`."""
        return self.declare_queue(
            queue, passive=passive, durable=durable, exclusive=exclusive, auto_delete=auto_delete,
            arguments=arguments,
        )  # fmt: skip

    def queue_bind(
        self, queue: str, exchange: str = "", routing_key: str = "", nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """`bind_queue`."""
        self.bind_queue(queue, exchange, routing_key, arguments)

    def queue_unbind(
        self, queue: str, exchange: str, routing_key: str = "", nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """`unbind_queue`."""
        self.unbind_queue(queue, exchange, routing_key, arguments)

    def queue_purge(self, queue: str = "", nowait: bool = False) -> int:
        """`purge_queue`: how many messages it held."""
        return self.purge_queue(queue)

    def queue_delete(
        self, queue: str = "", if_unused: bool = False, if_empty: bool = False, nowait: bool = False
    ) -> int:
        """`delete_queue`: how many messages it held."""
        return self.delete_queue(queue, if_unused, if_empty)

    def prepare_queue_arguments(
        self, arguments: Mapping[str, Any] | None, **options: float | None
    ) -> dict[str, Any]:
        """Arguments of a queue, with options such as `message_ttl` (seconds) among them."""
        return to_rabbitmq_queue_arguments(arguments, **options)

    def prepare_message(
        self, body: Any, priority: int | None = None, content_type: str | None = None,
        content_encoding: str | None = None, headers: dict[str, Any] | None = None,
        properties: Mapping[str, Any] | None = None,
    ) -> Message:  # fmt: skip
        """A message for `basic_publish`. `body` is text or bytes."""
        said = dict(properties or {})
        if priority is not None:
            said["priority"] = priority
        return Message(
            body, content_type=content_type, content_encoding=content_encoding, properties=said,
            headers=headers,
        )  # fmt: skip

    def message_to_python(self, raw_message: Message) -> Message:
        """The message itself: it is what `basic_get` and `basic_consume` give."""
        return raw_message

    def basic_publish(  # noqa: PLR0913 -- its fields in AMQP
        self, msg: Any, exchange: str = "", routing_key: str = "", mandatory: bool = False,
        immediate: bool = False, timeout: float | None = None,
        confirm_timeout: float | None = None,
    ) -> None:  # fmt: skip
        """`publish` a message of `prepare_message`, or one of py-amqp's.

        `immediate` raises `NotImplementedError`: RabbitMQ does not have it.
        """
        if immediate:
            raise NotImplementedError("immediate=True: RabbitMQ does not have it, nor does this")
        body, properties = _contents(msg)
        self.publish(exchange, routing_key, body, properties, mandatory, timeout, confirm_timeout)

    def basic_get(self, queue: str = "", no_ack: bool = False) -> Message | None:
        """The first ready message of a queue, None when there is none."""
        return self.get(queue, no_ack)

    def basic_consume(  # noqa: PLR0913 -- its fields in AMQP
        self, queue: str = "", consumer_tag: str = "", no_local: bool = False,
        no_ack: bool = False, exclusive: bool = False, nowait: bool = False,
        callback: Callable[[Message], object] | None = None, arguments: Arguments = None,
        on_cancel: Callable[[str], object] | None = None,
    ) -> str:  # fmt: skip
        """`consume`: `callback` gets each message. Returns the consumer tag.

        `no_local` raises `NotImplementedError`: RabbitMQ ignores it.
        """
        if no_local:
            raise NotImplementedError("no_local=True: RabbitMQ does not have it, nor does this")
        build = SettledMessage if no_ack else ReceivedMessage

        def deliver(delivery: Delivery) -> None:
            if callback is not None:
                callback(build(delivery, self))

        return self.consume(
            queue, deliver, tag=consumer_tag, no_ack=no_ack, exclusive=exclusive,
            arguments=arguments, on_cancel=on_cancel,
        )  # fmt: skip

    def basic_cancel(self, consumer_tag: str, nowait: bool = False) -> None:
        """`cancel`."""
        self.cancel(consumer_tag)

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        """`ack`."""
        self.ack(delivery_tag, multiple)

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """`reject`."""
        self.reject(delivery_tag, requeue)

    def basic_recover(self, requeue: bool = True) -> None:
        """`recover`. RabbitMQ refuses `requeue=False`, and closes the connection."""
        self.recover(requeue)

    basic_recover_async = basic_recover

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, a_global: bool = False
    ) -> None:
        """`qos`."""
        self.qos(prefetch_count, a_global, prefetch_size)

    def flow(self, active: bool) -> None:
        """`channel.flow`: there is only `True`, which changes nothing.

        Raises `NotImplementedByBroker` for False, which RabbitMQ refuses; use `qos` instead.
        """
        if not active:
            raise NotImplementedByBroker("active=false", "channel.flow")

    # -- the end

    def release(self) -> None:
        """Close it, or give it back to its pool."""
        if self.pool is None:
            self.close()
        else:
            self.pool.release(self)

    def close(self) -> None:
        """Close the channel; its unacked messages go back to their queues. Twice does nothing."""
        self.connection.channels.discard(self)
        raw = self.current
        if self.ended:  # it is not opened again: what is called now hears that it is closed
            self.ended = False
            self.send, self.ack, self.nack, self.reject = raw.publish, raw.ack, raw.nack, raw.reject
        raw.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Close it, or give it back to its pool."""
        self.release()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.channel_id} of {self.connection!r}>"


def _contents(message: Any) -> tuple[bytes, dict[str, Any]]:
    """Body and properties of a message of ours or of py-amqp's, by AMQP's names."""
    said = dict(message.properties or {})
    headers, body = said.pop("application_headers", None), message.body
    if isinstance(message, Message):
        said["content_type"], said["content_encoding"] = (
            message.content_type, message.content_encoding
        )  # fmt: skip
        headers, body = message.headers, message._body_as_sent()
    said["headers"] = headers or None
    if isinstance(body, str):
        said["content_encoding"] = said.get("content_encoding") or "utf-8"
        body = body.encode(said["content_encoding"])
    return body, {name: value for name, value in said.items() if name in FIELDS}


def maybe_channel(channel: Channel | Connection) -> Channel:
    """The channel itself, or the default channel of a connection."""
    return channel if isinstance(channel, Channel) else channel.default_channel
