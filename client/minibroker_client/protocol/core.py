"""A connection of either protocol and its channels: what came, what goes out, who waits for what.

Whoever reads or writes holds the shell's guard. The methods of a channel are those of
`transport.base.TransportChannel`; what is returned is what the shell makes of an answer.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from minibroker.wire.amqp import spec
from minibroker.wire.amqp.spec import MethodRecord
from minibroker.wire.native import BULK, grouped
from minibroker.wire.properties import STREAM_OFFSET, Properties

from .. import exceptions
from ..transport.base import (
    Address,
    Arguments,
    Fetched,
    Listener,
    Returned,
    TransportChannel,
    name_of,
)
from ..transport.confirms import Confirms, Waiter
from ..transport.dialling import shown
from ..transport.property_records import record_of, table_of
from ..transport.released import ReleasedMethods
from .deliveries import Inbox, Route, SocketDelivery, Subscription
from .method_fields import told
from .shell import PendingAnswer, Shell, answered

logger = logging.getLogger(__name__)
MOST_CHANNELS = 0xFFFF
WITHOUT_STREAM_NACKS = "3.9.", "3.10.", "3.11.", "3.12."
"""The versions of RabbitMQ that close a connection for a nack of what a stream has delivered."""


class ProtocolChannel(ReleasedMethods):
    """What both protocols share of a channel.

    Who sends looks at `closed` under the guard: another thread may read and answer the broker's
    `channel.close` at any time, and a frame behind that answer ends the connection.
    """

    encode: Callable[[Properties], bytes]
    """The properties as this protocol carries them, made once."""
    publish: Callable[..., int]
    """See `TransportChannel`. `ValueError` for a name over 255 bytes."""
    ack: Callable[..., None]
    """See `TransportChannel`. An error comes later: `drain` raises it, or what is called next."""

    def __init__(self, connection: ProtocolConnection, number: int, listener: Listener) -> None:
        self.connection = connection
        self.number = number
        self.listener = listener
        self.closed = False
        """Whether it was closed, from either side."""
        self.lost = False
        """Whether it was open when its connection ended."""
        self.error: Exception | None = None
        """Why the broker closed it, until somebody was told."""
        self.waiting: deque[PendingAnswer] = deque()
        """The answers that are to come, as they were asked for."""
        self.consumers: dict[str, Subscription] = {}
        self.confirms = Confirms()
        self.confirming = False
        self.base = 0
        """What is added to the delivery tags of the broker: they go on from those of the channel
        that this one stands for after a reconnect, so that a late ack cannot mean another."""
        self.last_tag = 0
        """The highest delivery tag so far."""
        self.settled = self._committed = 0
        """The broker's tag up to which all are settled, by `multiple` or `recover`; and the same
        after a rollback."""

    @property
    def channel_id(self) -> int:
        """Its number on its connection, from 1."""
        return self.number

    @property
    def unconfirmed(self) -> int:
        """How many publishes have no answer yet."""
        return len(self.confirms)

    @property
    def highest_tag(self) -> int:
        """The highest delivery tag that was handed out."""
        return self.base + self.last_tag

    def go_on_from(self, lost: TransportChannel) -> None:
        """See `TransportChannel`."""
        self.base = lost.highest_tag

    # -- calling

    def call(self, method: MethodRecord) -> Any:
        """Send a method, and what the shell makes of its answer. Raises if it is closed."""
        return self.connection.shell.perform(self.request(method))

    def request(
        self, method: MethodRecord, convert: Callable[[Any], Any] | None = None
    ) -> PendingAnswer:
        """Send a method that is answered."""
        method = told(method)
        pending = PendingAnswer(name_of(method), convert, getattr(method, "consumer_tag", ""))
        data = self.connection.encode(self.number, method)
        with self.connection.guard:
            self.ensure_open()
            self.connection.put(data, pending, self.waiting)
        return pending

    def ensure_open(self) -> None:
        """Raise why it is closed: the broker's reason the first time, if there is one."""
        if self.closed:
            raise self._why_closed()

    def _why_closed(self) -> Exception:
        error, self.error = self.error, None
        if error is None and self.connection.closed:
            return self.connection.why_closed()
        return error or exceptions.RecoverableConnectionError("the channel is closed")

    # -- publishing

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """The record that `publish` takes. `TypeError` for an unknown name, and, as `ValueError`,
        for a value that AMQP cannot carry.
        """
        record = record_of(values)
        self.encode(record)
        return record

    def before_publish(self, timeout: float | None) -> None:
        """Wait for a broker that takes no messages."""
        self.ensure_open()
        blocked = self.connection.blocked
        try:
            self.connection.wait_until_unblocked(timeout)
        except TimeoutError:
            text = f"the broker takes no messages: {blocked}"
            raise exceptions.PublisherBlocked(text) from None

    def confirmed(self, number: int, timeout: float | None = None) -> Any:
        """Wait for the confirm of a publish; see `TransportChannel`."""
        when = partial(self.confirms.when_answered, number)
        return self._wait(when, partial(self.confirms.take, number), timeout)

    def answer(self, number: int) -> bool | None:
        """Whether a publish was acked; see `TransportChannel`."""
        return None if self.confirms.waits(number) else self.confirms.take(number)

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> Any:
        """Wait until no more publishes than that are unconfirmed; see `TransportChannel`."""
        return self._wait(partial(self.confirms.when_few, outstanding), lambda: None, timeout)

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> Any:
        """As `wait_for_answers`; the numbers that were refused."""
        when = partial(self.confirms.when_few, outstanding)
        return self._wait(when, self.confirms.take_refused, timeout)

    def _wait(
        self, when: Callable[[Waiter], None], result: Callable[[], Any], timeout: float | None
    ) -> Any:
        """Wait for confirms. Who gives up takes neither a refusal nor an error that comes later."""
        pending = PendingAnswer("basic.publish")

        def waiter(is_there: bool) -> None:
            if pending.done:  # it has timed out just now
                return
            if is_there:
                pending.succeed(result())
            else:
                pending.fail(self._why_closed())

        with self.connection.guard:
            when(waiter)
            if self.closed:
                self.confirms.abandon()
        try:
            return self.connection.shell.perform(pending, timeout)
        except BaseException:
            with self.connection.guard:
                self.confirms.forget(waiter)
            raise

    # -- consuming

    def consume(
        self,
        queue: str,
        callback: Callable[[Any], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
    ) -> Any:
        """basic.consume."""

        def started(answer: spec.BasicConsumeOk) -> str:
            has_offset = STREAM_OFFSET in method.arguments
            self.subscribed(Subscription(answer.consumer_tag, callback, no_ack, has_offset))
            return answer.consumer_tag

        method = spec.BasicConsume(queue, tag, False, no_ack, exclusive, False, table_of(arguments))
        return self._claim(self.request(method, started), self._not_wanted)

    def _claim(self, pending: PendingAnswer, undo: Callable[[Any], None]) -> Any:
        """Wait for an answer that hands something over. Whoever is interrupted does not get it:
        then `undo` does, when it comes. Sends nothing by itself.
        """
        try:
            return self.connection.shell.perform(pending)
        except BaseException:

            def come() -> None:
                if pending.error is None and not self.closed:
                    undo(pending.value)

            if pending.done:
                come()
            else:
                pending.callback = come
            raise

    def _not_wanted(self, tag: str) -> None:
        """A consumer was started for nobody."""

        def cancelled(_: spec.BasicCancelOk) -> None:
            self._return([each.tag for each in self._cancelled(tag)])

        self.request(spec.BasicCancel(tag), cancelled)

    def _return(self, tags: Sequence[int]) -> None:
        """basic.nack of each, with what is sent next."""
        with self.connection.guard:
            for tag in () if self.closed else tags:
                self.connection.send(self.number, spec.BasicNack(tag - self.base, False, True))

    def subscribed(self, consumer: Subscription) -> None:
        """A consumer has started."""
        self.consumers[consumer.tag] = consumer

    def unsubscribed(self, tag: str) -> None:
        """A consumer has ended."""
        self.consumers.pop(tag, None)

    def cancel(self, tag: str) -> Any:
        """basic.cancel."""
        if self.closed:
            return self.connection.shell.perform(answered("basic.cancel", self._cancelled(tag)))
        pending = self.request(spec.BasicCancel(tag), lambda _: self._cancelled(tag))
        return self._claim(pending, self._not_taken)

    def _not_taken(self, came: list[SocketDelivery]) -> None:
        """What came for a cancelled consumer has no owner: who drains gets what cannot go back."""
        self._return([each.tag for each in came if each.consumer and not each.consumer.no_ack])
        forgotten = [each for each in came if each.consumer and each.consumer.no_ack]
        self.connection.inbox.extendleft(reversed(forgotten))

    def _cancelled(self, tag: str) -> list[SocketDelivery]:
        consumer = self.consumers.get(tag)
        self.unsubscribed(tag)
        return [] if consumer is None else self.connection.take_back([consumer])

    def may_refuse_nack(self, delivery: SocketDelivery) -> bool:
        """Whether the delivery looks like one of a stream, as its copies do, on such a broker."""
        version = str(self.connection.server_properties.get("version"))
        if delivery.consumer is None or not version.startswith(WITHOUT_STREAM_NACKS):
            return False
        return STREAM_OFFSET in (delivery.properties.headers or {})

    def has_come(self, tag: str) -> bool:
        """Whether something came for a consumer and was not handed out."""
        consumer, came = self.consumers.get(tag), list(self.connection.inbox)
        return any(isinstance(each, SocketDelivery) and each.consumer is consumer for each in came)

    def unsettled(self, tags: Sequence[int]) -> list[int]:
        """Those that did not go with others, or a lost channel: the broker would close this one."""
        return [tag for tag in tags if tag > self.base + self.settled]

    def give_back(self, tags: Sequence[int]) -> Any:
        """basic.nack of each, and an answer that comes behind them."""
        mine = self.unsettled(tags)
        if self.closed or not mine:
            return self.connection.shell.perform(answered("basic.nack"))
        self._return(mine)
        # What nobody is called can be cancelled without harm (amqp 1.8.3.5).
        return self.call(spec.BasicCancel(""))

    def get(self, queue: str, no_ack: bool = False) -> Any:
        """basic.get."""
        pending = self.request(spec.BasicGet(queue, no_ack))

        def not_got(fetched: Fetched | None) -> None:
            if fetched is not None and not no_ack:  # else it is nowhere else
                self._return([fetched.delivery.tag])

        return self._claim(pending, not_got)

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """basic.nack. Errors as `ack`."""
        tag = self.own(tag)
        self.tell(spec.BasicNack(tag, multiple, requeue))
        if multiple:
            self.settled = tag or self.last_tag

    def reject(self, tag: int, requeue: bool = True) -> None:
        """basic.reject. Errors as `ack`."""
        self.tell(spec.BasicReject(self.own(tag), requeue))

    def tell(self, method: MethodRecord) -> None:
        """Send a method that is not answered."""
        with self.connection.guard:
            self.ensure_open()
            self.connection.send(self.number, method)
        self.connection.shell.written()

    def own(self, tag: int) -> int:
        """The broker's delivery tag. LeaseLost for one of a connection that was lost."""
        if tag and tag <= self.base:
            raise exceptions.LeaseLost.of(tag)
        return tag - self.base if tag else 0

    # -- what comes

    def receive(self, method: MethodRecord) -> None:
        """A method came: unasked, or as an answer."""
        connection = self.connection
        match method:
            case spec.BasicAck() | spec.BasicNack():
                ok = type(method) is spec.BasicAck
                self.confirms.answered(method.delivery_tag, method.multiple, ok)
            case spec.BasicCancel():
                tag = method.consumer_tag
                connection.inbox.append(partial(self._tell_cancelled, tag, self.consumers.get(tag)))
                if not method.nowait:
                    connection.send(self.number, spec.BasicCancelOk(tag))
            case spec.ChannelFlow():
                connection.send(self.number, spec.ChannelFlowOk(method.active))
            case spec.ChannelClose():
                connection.send(self.number, spec.ChannelCloseOk())
                error = _error_of(method, exceptions.ChannelException)
                if self.closed:  # both close: the answer to ours is still to come
                    self.error = error
                else:
                    self._closed_by_broker(error)
            case spec.ChannelCloseOk():
                self._closed_from_here()
            case _:
                asker_of(self.waiting, method).succeed(self._noted(method))

    def _noted(self, answer: MethodRecord) -> MethodRecord | None:
        """Some answers change what comes behind them. Returns what the caller gets."""
        match answer:
            case spec.BasicGetEmpty():
                return None
            case spec.ConfirmSelectOk():
                self.confirming = True
            case spec.BasicCancelOk():
                self.connection.cancelled += 1
            case spec.BasicRecoverOk():
                self._withdraw()  # it comes again, behind the answer
                self.settled = self._committed = self.last_tag
            case spec.TxSelectOk() | spec.TxCommitOk():
                self._committed = self.settled
            case spec.TxRollbackOk():
                self.settled = self._committed
        return answer

    def returned(self, route: Route, code: int, text: str, body: bytes) -> None:
        """A mandatory message came back."""
        returned = Returned(SocketDelivery(0, False, route, body), code, text)
        if self.listener.at_once:
            self.listener.returned(returned)
        else:
            self.connection.urgent.append(partial(self.listener.returned, returned))

    def _tell_cancelled(self, tag: str, ended: Subscription | None) -> None:
        if self.consumers.get(tag, ended) is ended:  # else another one has the tag by now
            self.unsubscribed(tag)
            self.listener.cancelled(tag)

    # -- the end

    def close(self) -> Any:
        """channel.close. Closing twice does nothing."""
        if self.closed:
            self.error = None
            return self.connection.shell.perform(answered("channel.close"))
        pending = self.request(spec.ChannelClose(200, "closed by the client"))
        self.closed = True
        return self.connection.shell.perform(pending)

    def _withdraw(self) -> None:
        """Forget what came and has to be acked: the broker has put all that back in its queue."""
        self.connection.take_back([each for each in self.consumers.values() if not each.no_ack])

    def _closed_from_here(self) -> None:
        """The broker has answered `close`, and answers nothing else that was asked."""
        del self.connection.channels[self.number]
        self.closed = True
        self._withdraw()
        for pending in self.waiting:
            if pending.method == "channel.close":
                pending.succeed(None)
        self.fail_all(self._why_closed())

    def _closed_by_broker(self, error: Exception) -> None:
        """Who waits is told, or else who comes next."""
        del self.connection.channels[self.number]
        self.closed = True
        self._withdraw()
        if not self.fail_all(error):
            self.error = error
        if self.error is not None or self.listener.closed is not None:
            self.connection.inbox.append(partial(self._tell, error))
        self.listener.ended()

    def fail_all(self, error: Exception) -> bool:
        """There will be no answers any more; whether somebody was waiting and is told why.

        That is who called what failed, or else the first; the others hear that it is closed.
        """
        waiting, self.waiting = self.waiting, deque()
        method = getattr(error, "method", "")
        meant = next((each for each in waiting if each.method == method), None)
        if meant is None and waiting and not (method == "basic.publish" and self.confirms.awaited):
            meant = waiting[0]
        self.error = error if meant is None else None
        for pending in waiting:
            gone = exceptions.RecoverableConnectionError("the channel is closed", pending.method)
            pending.fail(error if pending is meant else gone)
        self.confirms.abandon()  # the first who waits for one takes the error
        told = self.error is None
        self.error = None
        return told

    def _tell(self, why: Exception) -> None:
        told = self.listener.closed is not None and self.listener.closed(why)
        error, self.error = self.error, None
        if error is not None and not told:
            raise error


class ProtocolConnection:
    """What the two protocols share.

    It collects bytes until the shell takes them; several threads may put something there, under the
    guard. What belongs together is put there by lines without a call between them: a signal handler
    that sends something, too, then finds all of it or nothing. See `socket_connection.Sender`.
    """

    encode: Callable[[int, MethodRecord], bytes]
    """The frame of a method. Raises ValueError or TypeError for what cannot be carried."""
    receive: Callable[[bytes], None]
    """Bytes came. Raises nothing: what is wrong ends the connection."""
    heartbeat_frame: bytes
    channel_type: Callable[[Any, int, Listener], ProtocolChannel]

    def __init__(self, address: Address, shell: Shell) -> None:
        self.shell = shell
        self.guard = shell.guard
        self.out: list[bytes | memoryview] = []
        """What is to be sent."""
        self.batch: list[Any] = []
        """Publishes that are held back to be sent together, where a protocol does that."""
        self.size = 0
        """Bytes of both, about; not 0 while there is anything."""
        self.address = address
        self.channels: dict[int, ProtocolChannel] = {}
        self.inbox = Inbox()
        self.urgent: deque[Callable[[], None]] = deque()
        """Events that do not wait for the deliveries before them: returns, blocking."""
        self.opened = PendingAnswer("connection.open")
        """Done when the handshake is."""
        self.waiting: deque[PendingAnswer] = deque()
        """Answers for the connection itself."""
        self.closed = False
        self.error: Exception | None = None
        """Why it was closed from the other side, until somebody was told."""
        self.reason: Exception | None = None
        """The same for good."""
        self.blocked: str | None = None
        """Why the broker takes no messages at present."""
        self.in_doubt = 0
        """Publishes without confirms since the broker was last heard."""
        self.cancelled = 0
        """How many consumers were ended from here."""
        self._unblocking: list[PendingAnswer] = []
        self.heartbeat = 0.0
        """Seconds, as agreed upon; 0 for none."""
        self.channel_max = MOST_CHANNELS
        self.server_properties: dict[str, Any] = {}
        self._last_channel = 0

    # -- out

    def settle(self) -> None:
        """Put what was held back to be sent together into `out`. Under the guard."""

    def send(self, number: int, method: MethodRecord) -> None:
        """Put a method that is not answered into `out`."""
        self.put(self.encode(number, method))

    def put(
        self,
        data: bytes,
        pending: PendingAnswer | None = None,
        waiting: deque[PendingAnswer] | None = None,
    ) -> None:
        """Put a frame into `out`, and its answer into those that are waited for."""
        size = len(data)
        with self.guard:
            self.settle()
            if pending is not None and waiting is not None:
                waiting += (pending,)
            self.out += (data,)
            self.size += size

    def beat(self) -> None:
        """Put a heartbeat into `out`."""
        self.put(self.heartbeat_frame)

    def take_pieces(self) -> list[bytes | memoryview]:
        """All that is to be sent, in few pieces. Under the guard."""
        self.settle()
        out, self.out = self.out, []
        size, self.size = self.size, 0
        return self.joined(out, size)

    def forget(self) -> None:
        """Nothing of it is to be sent any more."""
        self.out, self.size = [], 0

    @staticmethod
    def joined(pieces: list[bytes | memoryview], size: int) -> list[bytes | memoryview]:
        """The same bytes in few pieces; large ones are not copied. `size` is that of all, about."""
        return [b"".join(pieces)] if size < BULK else list(grouped(pieces))

    # -- in; `receive` is for most of it

    def place(self) -> memoryview | None:
        """Where the next bytes go, in the middle of a large body; None: they are for `receive`."""
        return None

    def placed(self, size: int) -> None:
        """So many bytes came into that place."""

    def method(self, number: int, method: MethodRecord) -> None:
        """A method came."""
        if number == 0:
            self._connection_method(method)
        elif (channel := self.channels.get(number)) is not None:  # else it was closed meanwhile
            channel.receive(method)

    def _connection_method(self, method: MethodRecord) -> None:
        if isinstance(method, spec.ConnectionClose):
            self.send(0, spec.ConnectionCloseOk())
            self.end(_error_of(method, exceptions.ConnectionException))
        elif isinstance(method, spec.ConnectionBlocked):
            self._block(method.reason)
        elif isinstance(method, spec.ConnectionUnblocked):
            self._block(None)
        else:
            asker_of(self.waiting, method).succeed(method)

    def _block(self, reason: str | None) -> None:
        self.blocked = reason
        options = self.address.options
        on_blocked, on_unblocked = options.get("on_blocked"), options.get("on_unblocked")
        if reason is not None:
            if on_blocked is not None:
                self.urgent.append(lambda: on_blocked(reason))
            return
        waiting, self._unblocking = self._unblocking, []
        for pending in waiting:
            pending.succeed(None)
        if on_unblocked is not None:
            self.urgent.append(on_unblocked)

    def unblocking(self) -> PendingAnswer:
        """What is done when the broker takes messages again."""
        pending = PendingAnswer("basic.publish")
        with self.guard:  # or the thread that reads lets all go before this one is among them
            if self.blocked is None:
                pending.succeed(None)
            else:
                self._unblocking.append(pending)
        return pending

    def wait_until_unblocked(self, timeout: float | None) -> None:
        """Wait for that, in a shell that blocks. Who gives up is not kept, nor is its message."""
        pending = self.unblocking()
        try:
            self.shell.perform(pending, timeout)
        finally:
            with self.guard, suppress(ValueError):
                self._unblocking.remove(pending)

    def handed_out(self, size: int) -> None:
        """The application has taken so many bytes of deliveries."""

    def passed_over(self, size: int) -> None:
        """So many bytes of deliveries are not for the application any more. Sends nothing yet."""

    def take_back(self, consumers: Collection[Subscription]) -> list[SocketDelivery]:
        """What came for some consumers and was not handed out, in order: the caller has it now."""
        taken = self.inbox.take(consumers)
        self.passed_over(sum(len(each.body) for each in taken))
        return taken

    # -- channels

    def channel(self, listener: Listener) -> Any:
        """channel.open: the channel, as the shell gives answers.

        `ChannelLimitExceeded` when no number is left.
        """
        self.ensure_open()
        channel = self.channel_type(self, self._free_number(), listener)
        self.channels[channel.number] = channel
        return self.shell.perform(channel.request(spec.ChannelOpen(), lambda _: channel))

    def _free_number(self) -> int:
        for _ in range(self.channel_max):
            self._last_channel = self._last_channel % self.channel_max + 1
            if self._last_channel not in self.channels:
                return self._last_channel
        raise exceptions.ChannelLimitExceeded(
            f"all {self.channel_max} channels of the connection are in use"
        )

    def ensure_open(self) -> None:
        """Raise why it is closed: the broker's reason the first time, if there is one."""
        if self.closed:
            raise self.why_closed()

    def why_closed(self) -> Exception:
        """What `ensure_open` raises."""
        error, self.error = self.error, None
        return error or exceptions.RecoverableConnectionError("the connection is closed")

    # -- the end

    def close(self) -> PendingAnswer:
        """connection.close; what is done when it is answered. Who is blocked hears it at once."""
        unblocking, self._unblocking = self._unblocking, []
        for each in unblocking:
            each.fail(
                exceptions.RecoverableConnectionError("the connection is closed", each.method)
            )
        pending = PendingAnswer("connection.close", lambda _: self.end(None, arrived=True))
        closing = spec.ConnectionClose(200, "closed by the client")
        self.put(self.encode(0, closing), pending, self.waiting)
        return pending

    def end(self, error: Exception | None, arrived: bool = False) -> None:
        """It is closed, because of an error or by this side: whoever waits is told.

        Unless the broker has read everything (`arrived`), a warning says what is in doubt.
        """
        if self.closed:
            return
        self.closed = True
        self.reason = error
        if not arrived:
            self._tell_doubts()
        self.inbox.end()
        gone = error or exceptions.RecoverableConnectionError("the connection is closed")
        told = bool(self.waiting) or not self.opened.done
        for channel in list(self.channels.values()):
            channel.lost = not channel.closed
            channel.closed = True
            told |= channel.fail_all(gone)
        for pending in (self.opened, *self.waiting, *self._unblocking):
            pending.fail(gone)
        self.waiting.clear()
        self._unblocking.clear()
        if not told:
            self.error = error

    def _tell_doubts(self) -> None:
        in_doubt, options = self.in_doubt, self.address.options
        if options.get("confirm_window") and not options.get("buffer"):
            in_doubt += sum(channel.unconfirmed for channel in self.channels.values())
        if in_doubt:
            logger.warning(
                "the connection to %s ended, and what was published since the broker was last "
                "heard may not have arrived (messages: %d); with the transport option "
                "confirm_publish, publish returns when the broker has the message",
                shown(self.address), in_doubt,
            )  # fmt: skip


def asker_of(waiting: deque[PendingAnswer], answer: MethodRecord) -> PendingAnswer:
    """Take out who waits for the answer that came. Raises UnexpectedFrame.

    RabbitMQ answers some methods later than those behind them: consume, cancel and commit.
    """
    if len(waiting) == 1:
        return waiting.popleft()
    asked, tag = name_of(answer).rpartition("-")[0], getattr(answer, "consumer_tag", "")
    for place in range(len(waiting)):  # a signal handler may add to them
        pending = waiting[place]
        if pending.method == asked and pending.tag in {tag, ""}:
            del waiting[place]
            return pending
    raise exceptions.UnexpectedFrame(f"nobody waits for {name_of(answer)}")


def _error_of(
    close: spec.ChannelClose | spec.ConnectionClose, other: type[exceptions.AMQPError]
) -> Exception:
    """Why the broker closes something; `other` is for a reply code that is not known."""
    name = spec.method_name(close.class_id, close.method_id) if close.class_id else ""
    return exceptions.error_for_code(close.reply_code, close.reply_text, name, other)
