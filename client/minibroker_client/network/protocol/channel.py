"""An AMQP 0-9-1 channel. It implements `transport.base.TransportChannel`.

Reading and writing require the shell's guard. A method that waits for a reply returns the result of
`ProtocolShell.perform`.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Self, cast

from minibroker.common.signals import reraise_interrupt
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import FRAME_END, METHOD
from minibroker.wire.amqp.frames import method_frame
from minibroker.wire.amqp.spec import MethodRecord
from minibroker.wire.properties import STREAM_OFFSET, Properties

from ... import exceptions
from ...transport.base import (
    Arguments,
    Fetched,
    Listener,
    Returned,
    TransportChannel,
    name_of,
)
from ...transport.deadlines import ReplyDeadline, ReplyTimeout
from ...transport.method_fields import body_bytes, validate_fields
from ...transport.property_records import make_record, to_field_table
from ...transport.publishes import PublishTracker, Waiter
from .deliveries import BridgeDelivery, Route, SocketDelivery, SourceInfo, Subscription, cache_put
from .publishing import PublishEncoder
from .replies import close_error, consumer_tag_of, pop_pending
from .shell import PendingAnswer, answered, stall_error

if TYPE_CHECKING:
    from .connection import ProtocolConnection

ACK = 60 << 16 | 80
"""The class and method IDs of `basic.ack`, whose frame has a fixed size."""
_pack_ack = struct.Struct(">BHIIQBB").pack
WITHOUT_STREAM_NACKS = "3.9.", "3.10.", "3.11.", "3.12."
"""RabbitMQ versions that close the connection when a stream delivery is nacked."""


class ProtocolChannel:
    """A channel of a `ProtocolConnection`.

    Code that sends must check `closed` while holding the guard. Another thread may answer the
    broker's `channel.close` at any time, and a frame sent after that reply is a connection error.
    """

    local_channel = None

    def __init__(self, connection: ProtocolConnection, number: int, listener: Listener) -> None:
        self.connection = connection
        self.number = number
        self.listener = listener
        self.closed = False
        """Whether either side has closed the channel."""
        self.lost = False
        """Whether the channel was still open when its connection ended."""
        self.error: Exception | None = None
        """The error that the broker closed the channel with, until it has been raised
        or reported.
        """
        self.waiting: deque[PendingAnswer] = deque()
        """Pending replies, in request order."""
        self._late_gets: dict[tuple[str, bool], PendingAnswer] = {}
        """The abandoned `basic.get` that the next one continues, by queue and `no_ack`."""
        self._get_frames: dict[tuple[str, bool], bytes] = {}
        """Encoded `basic.get` requests, by queue and `no_ack`."""
        self._page_parts: list[bytes] = []
        """The beginning of a page of jobs that exceeds one frame."""
        self._encoder = PublishEncoder(connection, number)
        self.consumers: dict[str, Subscription] = {}
        self.by_key: dict[bytes, Subscription] = {}
        """The consumers by their encoded consumer tag."""
        self.new_delivery: Callable[..., SocketDelivery] = SocketDelivery
        """Creates a consumer's delivery. On a bridge's channel, it adds the last `bridge.entry`."""
        self.publish_tracker = PublishTracker()
        self.confirming = False
        self._is_tracked = False
        """Whether `track_confirms` was called."""
        self._close_reason: Exception | None = None
        self.tag_offset = 0
        """The offset added to the broker's delivery tags. After a reconnect, tags continue from the
        previous channel's, so that a late ack cannot settle a different message.
        """
        self.last_tag = 0
        """The highest delivery tag received from the broker, without the offset."""
        self.settled = self._committed = 0
        """The broker tag up to which `multiple` or `recover` has settled everything. `_committed`
        is the value that a rollback restores.
        """

    @property
    def channel_id(self) -> int:
        """The channel number, starting at 1."""
        return self.number

    @property
    def socket_channel(self) -> Self:
        """The channel itself, as a `lifecycle.steps.SocketChannel`."""
        return self

    @property
    def directory_id(self) -> str:
        """The ID of the broker's data directory, or an empty string."""
        return self.connection.directory_id

    @property
    def server_properties(self) -> Mapping[str, Any]:
        """The properties that the broker sent during the handshake."""
        return self.connection.server_properties

    @property
    def is_blocked(self) -> bool:
        """Whether the broker is blocking the connection's publishers."""
        return self.connection.blocked is not None

    @property
    def blocked_reason(self) -> str | None:
        """The reason why the broker is blocking the connection's publishers, if it is."""
        return self.connection.blocked

    @property
    def returns_rejected(self) -> bool:
        """Whether a refused message is back when `publish` returns. See `SocketChannel`."""
        return self.connection.returns_rejected

    @property
    def unconfirmed(self) -> int:
        """The number of publishes that the broker has not confirmed yet."""
        return len(self.publish_tracker.outstanding)

    @property
    def highest_tag(self) -> int:
        """The highest delivery tag so far, as the application sees it."""
        return self.tag_offset + self.last_tag

    def continue_delivery_tags(self, lost: TransportChannel) -> None:
        """Continue delivery tags after those of a lost channel. See `TransportChannel`."""
        self.tag_offset = lost.highest_tag

    # -- Requests

    def call(self, method: MethodRecord) -> Any:
        """Send a method and wait for its reply through the shell.

        Raises if the channel is closed.
        """
        if type(method) is spec.BasicQos:
            return self._wait_until_deadline(self.request(method))
        return self.connection.shell.perform(self.request(method))

    def _wait_until_deadline(self, pending: PendingAnswer) -> Any:
        """Wait for a reply that has no content, and continue without it after a `ReplyDeadline`."""
        try:
            return self.connection.shell.perform(pending)
        except ReplyTimeout:
            return None

    def request(
        self, method: MethodRecord, convert: Callable[[Any], Any] | None = None
    ) -> PendingAnswer:
        """Queue a method that expects a reply, and return the pending reply."""
        method = validate_fields(method)
        pending = PendingAnswer(name_of(method), convert, consumer_tag_of(method))
        return self._put_request(method_frame(self.number, method), pending)

    def _put_request(self, data: bytes, pending: PendingAnswer) -> PendingAnswer:
        with self.connection.guard:
            if self.closed:
                raise self._closed_error()
            self.connection.put(data, pending, self.waiting)
        return pending

    def ensure_open(self) -> None:
        """Raise if the channel is closed. The first such call raises the broker's error, if any."""
        if self.closed:
            raise self._closed_error()

    def _closed_error(self) -> Exception:
        error, self.error = self.error, None
        if error is None and self.connection.closed:
            return self.connection.closed_error()
        return error or exceptions.RecoverableConnectionError("the channel is closed")

    # -- Publishing

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """Build and validate the `Properties` to pass to `publish`.

        Raises `TypeError` for an unknown name, and `TypeError` or `ValueError` for a value that
        AMQP cannot encode.
        """
        record = make_record(values)
        self._encoder.properties(record)
        return record

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Send `basic.publish`, and return the publish sequence number (0 outside confirm mode).

        Raises `ValueError` if the exchange or routing key exceeds 255 bytes.
        """
        connection = self.connection
        if type(body) is not bytes:
            body = body_bytes(body)
        shell = connection.shell
        if not (self._is_tracked and self.publish_tracker.outstanding):  # or its wait reads soon
            shell.read_available()
        if connection.blocked is not None and not self.is_exempt(properties):
            self.before_publish(timeout)
        if timeout and shell.congested:  # otherwise repeated timeouts would pile up messages
            self.wait_until_sent(timeout)
        pieces = self._encoder.frames(exchange, routing_key, body, properties, mandatory)
        size = len(pieces[0]) if len(pieces) == 1 else sum(map(len, pieces))
        confirming = self.confirming
        with connection.guard:
            number = connection.add_publish(self, pieces, size, confirming)
            done = shell.push(confirming)
        if not done:
            self.wait_until_sent(timeout, number)
        return number

    def track_confirms(self) -> None:
        """Enter confirm mode without a round trip. See `SocketChannel`."""
        with self.connection.guard:
            if not self.confirming:
                self.request(spec.ConfirmSelect()).abandoned = True
            self.confirming = self._is_tracked = True

    def read_confirms(self, dispatch: bool = True) -> bool:
        """Read what has arrived. See `SocketChannel`."""
        connection = self.connection
        connection.shell.read_available()
        if dispatch and connection.urgent:
            connection.shell.perform(answered("basic.return"))
        return bool(connection.urgent)

    def confirm_earlier(self, timeout: float | None) -> bool:
        """Wait for the disk by committing an empty transaction. See `SocketChannel`."""
        with ReplyDeadline(timeout):
            other = cast("ProtocolChannel", self.connection.channel(Listener()))  # only if blocking
        try:
            other.request(spec.TxSelect()).abandoned = True
            self.connection.shell.perform(other.request(spec.TxCommit()), timeout)
        finally:
            with ReplyDeadline(timeout):
                other.close()
        return True

    def take_close_reason(self) -> Exception | None:
        """Return the error that has ended the channel. See `SocketChannel`."""
        self.error = None
        return self._close_reason or self.connection.reason

    def before_publish(self, timeout: float | None) -> None:
        """Wait until the broker unblocks the connection. Raises `PublisherBlocked` on timeout."""
        self.ensure_open()
        blocked = self.connection.blocked
        try:
            self.connection.wait_until_unblocked(timeout)
        except TimeoutError:
            reraise_interrupt()
            text = f"the broker is blocking publishers: {blocked}"
            raise exceptions.PublisherBlocked(text) from None

    def is_exempt(self, properties: Properties) -> bool:
        """Return whether a message may be sent although the broker is blocking publishers."""
        if self.connection.directory_is_full and properties.delivery_mode != 2:
            return True
        return self.connection.admits_caller()

    def wait_while_blocked(self, timeout: float | None, properties: Any = None) -> None:
        """Wait for flow control ahead of `publish`. See `lifecycle.steps.SocketChannel`."""
        self.connection.shell.read_available()
        if self.is_blocked and not (properties is not None and self.is_exempt(properties)):
            self.before_publish(timeout)

    def wait_until_sent(self, timeout: float | None, number: int | None = None) -> None:
        """Wait until the socket has accepted all output, on behalf of a publish.

        `timeout` limits the time without progress, unless it is 0. `number` is the sequence number
        of the publish, or `None` if its message is not in the output buffer yet.
        """
        shell = self.connection.shell
        if not timeout:
            shell.wait_until_sent()
        elif not shell.send_unless_stalled(timeout):
            raise stall_error(timeout, number, self.connection.blocked)

    def confirmed(self, number: int, timeout: float | None = None) -> Any:
        """Wait for the confirm of one publish. See `TransportChannel`."""
        when = partial(self.publish_tracker.when_confirmed, number)
        return self._wait(when, partial(self.publish_tracker.take, number), timeout)

    def answer(self, number: int) -> bool | None:
        """Return whether a publish was acked, or `None` if it is unconfirmed.

        See `TransportChannel`.
        """
        return self.publish_tracker.answer(number)

    def wait_for_answer(self, number: int, timeout: float | None = None) -> Any:
        """Wait for one confirm, and leave its result for `answer`. See `ClientChannel`."""
        return self._wait(
            partial(self.publish_tracker.when_confirmed, number), lambda: None, timeout
        )

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> Any:
        """Wait until at most `outstanding` publishes are unconfirmed. See `TransportChannel`."""
        when = partial(self.publish_tracker.when_at_most, outstanding)
        return self._wait(when, lambda: None, timeout)

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> Any:
        """Wait until at most `outstanding` publishes are unconfirmed; return the nacked numbers."""
        when = partial(self.publish_tracker.when_at_most, outstanding)
        return self._wait(when, self.publish_tracker.take_nacked, timeout)

    def _wait(
        self, when: Callable[[Waiter], None], result: Callable[[], Any], timeout: float | None
    ) -> Any:
        """Wait for confirms. A caller that times out does not consume a later nack or error."""
        pending = PendingAnswer("basic.publish")

        def waiter(is_there: bool) -> None:
            if pending.done:  # the wait has just timed out
                return
            if is_there:
                pending.succeed(result())
            else:
                pending.fail(self._closed_error())

        with self.connection.guard:
            when(waiter)
            if self.closed:
                self.publish_tracker.abandon()
        try:
            return self.connection.shell.perform(pending, timeout)
        except BaseException:
            with self.connection.guard:
                self.publish_tracker.remove_waiter(waiter)
            raise

    # -- Consuming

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
        """Start a consumer with `basic.consume`, and return its consumer tag."""
        table = to_field_table(arguments)
        method = spec.BasicConsume(queue, tag, False, no_ack, exclusive, False, table)
        return self._wait_for_consumer(self._request_consumer(method, callback), tag)

    def consume_with_prefetch(
        self, method: spec.BasicConsume, callback: Callable[[Any], None], prefetch_count: int
    ) -> Any:
        """Start a consumer with its own prefetch limit, in one round trip. See `SocketChannel`."""
        with self.connection.guard:
            try:
                self.request(spec.BasicQos(0, prefetch_count, False)).abandoned = True
                pending = self._request_consumer(method, callback)
            finally:
                if not self.closed:
                    self.request(spec.BasicQos(0, 0, False)).abandoned = True
        return self._wait_for_consumer(pending, method.consumer_tag)

    def _request_consumer(
        self, method: spec.BasicConsume, callback: Callable[[Any], None]
    ) -> PendingAnswer:
        def started(answer: spec.BasicConsumeOk) -> str:
            has_offset = STREAM_OFFSET in method.arguments
            self.subscribed(Subscription(answer.consumer_tag, callback, method.no_ack, has_offset))
            return answer.consumer_tag

        return self.request(method, started)

    def _wait_for_consumer(self, pending: PendingAnswer, tag: str) -> Any:
        try:
            return self.connection.shell.perform(pending)
        except BaseException as error:
            if tag and isinstance(error, ReplyTimeout):
                return tag  # cancelling the consumer could delete an auto-delete queue
            self._undo_on_reply(pending, self._cancel_abandoned)
            raise

    def _undo_on_reply(self, pending: PendingAnswer, undo: Callable[[Any], None]) -> None:
        """Pass the reply to an interrupted request to `undo`, now or when it arrives.

        Use it for a reply that transfers a resource, such as a consumer or a message.
        """

        def on_reply() -> None:
            if pending.error is None and not self.closed:
                undo(pending.value)

        with self.connection.guard:
            if pending.done:
                on_reply()
            else:
                pending.callback = on_reply

    def _cancel_abandoned(self, tag: str) -> None:
        """Cancel a consumer whose `consume` call was interrupted, and requeue its deliveries."""

        def cancelled(_: spec.BasicCancelOk) -> None:
            self._requeue([each.tag for each in self._cancelled(tag)])

        self.request(spec.BasicCancel(tag), cancelled)

    def _requeue(self, tags: Sequence[int]) -> None:
        """Queue a requeuing `basic.nack` for each tag. They are sent with the next write."""
        with self.connection.guard:
            is_recovering = any(each.method == "basic.recover" for each in self.waiting)
            for tag in () if self.closed or is_recovering else tags:  # both requeue everything
                self.connection.send(
                    self.number, spec.BasicNack(tag - self.tag_offset, False, True)
                )

    def subscribed(self, consumer: Subscription) -> None:
        """Register a consumer that the broker has confirmed."""
        self.consumers[consumer.tag] = self.by_key[consumer.tag.encode()] = consumer

    def unsubscribed(self, tag: str) -> None:
        """Unregister a consumer."""
        self.consumers.pop(tag, None)
        self.by_key.pop(tag.encode(), None)

    def cancel(self, tag: str) -> Any:
        """Cancel a consumer with `basic.cancel`, and return its prefetched deliveries."""
        if self.closed:
            return self.connection.shell.perform(answered("basic.cancel", self._cancelled(tag)))
        pending = self.request(spec.BasicCancel(tag), lambda _: self._cancelled(tag))
        try:
            return self.connection.shell.perform(pending)
        except BaseException as error:
            self._undo_on_reply(pending, self._requeue_abandoned)
            if not isinstance(error, ReplyTimeout):
                raise
        self._requeue_late_deliveries(tag)
        return []

    def _requeue_late_deliveries(self, tag: str) -> None:
        """Keep deliveries from the callback of a consumer whose cancel is not answered yet."""
        with self.connection.guard:
            consumer = self.consumers.get(tag)
            if consumer is not None and not consumer.no_ack:
                consumer.callback = lambda delivery: self._requeue([delivery.tag])
            for pending in list(self.waiting):
                if pending.method == "basic.consume" and pending.tag == tag:
                    self._undo_on_reply(pending, self._requeue_late_deliveries)

    def _requeue_abandoned(self, deliveries: list[SocketDelivery]) -> None:
        """Requeue the deliveries of an interrupted `cancel`; return auto-ack ones to the inbox."""
        self._requeue(
            [each.tag for each in deliveries if each.consumer and not each.consumer.no_ack]
        )
        forgotten = [each for each in deliveries if each.consumer and each.consumer.no_ack]
        self.connection.inbox.extendleft(reversed(forgotten))

    def _cancelled(self, tag: str) -> list[SocketDelivery]:
        consumer = self.consumers.get(tag)
        self.unsubscribed(tag)
        return [] if consumer is None else self.connection.take_prefetched([consumer])

    def may_be_clustered(self) -> bool:
        """Return whether a queue may be on another node than the connection, as in RabbitMQ."""
        return self.connection.is_erlang

    def may_refuse_nack(self, delivery: SocketDelivery) -> bool:
        """Return whether nacking this delivery might make the broker close the connection.

        This applies to stream deliveries on RabbitMQ 3.9 to 3.12. They are recognized by their
        offset header, so copies of stream messages also match.
        """
        version = str(self.connection.server_properties.get("version"))
        if delivery.consumer is None or not version.startswith(WITHOUT_STREAM_NACKS):
            return False
        return STREAM_OFFSET in (delivery.properties.headers or {})

    def has_stream_offset(self, delivery: SocketDelivery) -> bool:
        """Return whether a delivery's consumer was started with an explicit stream offset."""
        return delivery.consumer is not None and delivery.consumer.has_offset

    def has_prefetched(self, tag: str) -> bool:
        """Return whether the inbox holds a prefetched delivery for this consumer."""
        with self.connection.guard:
            consumer = self.consumers.get(tag)
            return consumer is not None and self.connection.inbox.holds(consumer)

    def unsettled(self, tags: Sequence[int]) -> list[int]:
        """Return the tags not settled by `multiple`, `recover` or the loss of an earlier channel.

        Settling any other tag again would make the broker close this channel.
        """
        return [tag for tag in tags if tag > self.tag_offset + self.settled]

    def requeue_unseen(self, tags: Sequence[int]) -> Any:
        """Requeue deliveries with `basic.nack`, and wait until the broker has handled that."""
        mine = self.unsettled(tags)
        if self.closed or not mine:
            return self.connection.shell.perform(answered("basic.nack"))
        self._requeue(mine)
        # Cancelling an unknown consumer tag is a harmless round trip (amqp 1.8.3.5).
        return self._wait_until_deadline(self.request(spec.BasicCancel("")))

    def get(self, queue: str, no_ack: bool = False) -> Any:
        """Fetch one message with `basic.get`; the result is `None` if the queue is empty."""
        late = self._resume_get(queue, no_ack) if self._late_gets or self.waiting else None
        pending = late or self._request_get(queue, bool(no_ack))
        try:
            return self.connection.shell.perform(pending)
        except BaseException as error:
            with self.connection.guard:
                if not no_ack:  # an auto-ack message cannot be requeued
                    self._undo_on_reply(pending, self._requeue_fetched)
                if isinstance(error, ReplyTimeout):
                    self._late_gets[queue, no_ack] = pending
            raise

    def _request_get(self, queue: str, no_ack: bool) -> PendingAnswer:
        data = self._get_frames.get((queue, no_ack)) if type(queue) is str else None
        if data is None:
            method = validate_fields(spec.BasicGet(queue, no_ack))
            data = method_frame(self.number, method)
            cache_put(self._get_frames, (queue, no_ack), data)
        return self._put_request(data, PendingAnswer("basic.get"))

    def _requeue_fetched(self, fetched: Fetched | None) -> None:
        if fetched is not None:
            self._requeue([fetched.delivery.tag])

    def _resume_get(self, queue: str, no_ack: bool) -> PendingAnswer | None:
        """Return a timed-out `basic.get` to wait for again, so that messages stay in order."""
        with self.connection.guard:
            oldest = self.waiting[0] if self.waiting else None
            late = self._late_gets.pop((queue, no_ack), None)
            if late is not None and (not late.done or (no_ack and late.value)):
                late.callback, late.abandoned = None, False
                return late
        if oldest is not None and oldest.abandoned:  # a late cancel may still requeue a message
            for pending in list(self.waiting):
                if pending.abandoned and pending.method == "basic.cancel" and pending.tag:
                    with suppress(exceptions.AMQPError):  # the next request raises the cause
                        self.connection.shell.perform(pending)
        return None

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Send `basic.ack`. If the broker rejects it, `drain` or the next call raises the error."""
        if self.tag_offset:
            self.ensure_open()
            tag = self.to_broker_tag(tag)
        if multiple:
            self.settled = tag or self.last_tag
        connection = self.connection
        pieces = (_pack_ack(METHOD, self.number, 13, ACK, tag, multiple, FRAME_END),)
        with connection.guard:
            connection.add_frames(self, pieces, 21)
            done = connection.shell.push()
        if not done:
            connection.shell.wait_until_sent()

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Send `basic.nack`.

        If the broker rejects it, `drain` or the next call raises the error.
        """
        tag = self.to_broker_tag(tag)
        self.send_nowait(spec.BasicNack(tag, multiple, requeue))
        if multiple:
            self.settled = tag or self.last_tag

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Send `basic.reject`.

        If the broker rejects it, `drain` or the next call raises the error.
        """
        self.send_nowait(spec.BasicReject(self.to_broker_tag(tag), requeue))

    def send_nowait(self, method: MethodRecord) -> None:
        """Send a method that has no reply."""
        with self.connection.guard:
            self.ensure_open()
            self.connection.send(self.number, method)
        self.connection.shell.wait_until_sent()

    def to_broker_tag(self, tag: int) -> int:
        """Convert an application's delivery tag to the broker's.

        Raises `LeaseLost` if the tag belongs to a connection that was lost.
        """
        if tag and tag <= self.tag_offset:
            raise exceptions.LeaseLost.of(tag)
        return tag - self.tag_offset if tag else 0

    # -- Input

    def receive(self, method: MethodRecord) -> None:
        """Handle a method from the broker: either a reply or an asynchronous notification."""
        connection = self.connection
        match method:
            case spec.BasicAck() | spec.BasicNack():
                ok = type(method) is spec.BasicAck
                self.publish_tracker.record_confirm(method.delivery_tag, method.multiple, ok)
            case spec.BasicCancel():
                tag = method.consumer_tag
                connection.inbox.append(
                    partial(self._notify_cancelled, tag, self.consumers.get(tag))
                )
                if not method.nowait:
                    connection.send(self.number, spec.BasicCancelOk(tag))
            case spec.ChannelFlow():
                connection.send(self.number, spec.ChannelFlowOk(method.active))
            case spec.ChannelClose():
                connection.send(self.number, spec.ChannelCloseOk())
                error = close_error(method, exceptions.ChannelException)
                if self.closed:  # simultaneous close: the reply to the client's is still due
                    self.error = error
                else:
                    self._closed_by_broker(error)
            case spec.BridgeEntry():
                info = SourceInfo._make(map(method.info.get, SourceInfo._fields))
                self.new_delivery = partial(BridgeDelivery, info=info)
            case spec.JobsPart():
                self._page_parts.append(method.data)
            case spec.ChannelCloseOk():
                self._on_close_ok()
            case _:
                pop_pending(self.waiting, method).succeed(self._apply_reply(method))

    def _apply_reply(self, answer: MethodRecord) -> MethodRecord | None:
        """Update the channel's state for a reply, and return the value for the caller."""
        match answer:
            case spec.BasicGetEmpty():
                return None
            case spec.JobsRequestOk():
                parts, self._page_parts = self._page_parts, []
                return spec.JobsRequestOk(b"".join([*parts, answer.data]))
            case spec.ConfirmSelectOk():
                self.confirming = True
            case spec.BasicCancelOk():
                self.connection.cancelled += 1
            case spec.BasicRecoverOk():
                self._discard_prefetched()  # the broker redelivers these after the reply
                self.settled = self._committed = self.last_tag
            case spec.TxSelectOk() | spec.TxCommitOk():
                self._committed = self.settled
            case spec.TxRollbackOk():
                self.settled = self._committed
        return answer

    def returned(self, route: Route, code: int, text: str, body: bytes) -> None:
        """Report a mandatory message that the broker returned as unroutable."""
        returned = Returned(SocketDelivery(0, False, route, body), code, text)
        if self.listener.at_once:
            self.listener.returned(returned)
        elif not (self._is_tracked and self.publish_tracker.record_return(returned)):
            self.connection.urgent.append(partial(self.listener.returned, returned))

    def _notify_cancelled(self, tag: str, ended: Subscription | None) -> None:
        if self.consumers.get(tag, ended) is ended:  # otherwise a new consumer has reused the tag
            self.unsubscribed(tag)
            self.listener.cancelled(tag)

    # -- Closing

    def close(self) -> Any:
        """Close the channel with `channel.close`. Idempotent."""
        if self.closed:
            self.error = None
            return self.connection.shell.perform(answered("channel.close"))
        pending = self.request(spec.ChannelClose(200, "closed by the client"))
        self.closed = True
        return self._wait_until_deadline(pending)

    def _discard_prefetched(self) -> None:
        """Drop prefetched deliveries that require an ack, because the broker has requeued them."""
        self.connection.take_prefetched(
            [each for each in self.consumers.values() if not each.no_ack]
        )

    def _on_close_ok(self) -> None:
        """Handle `channel.close-ok`, and fail all other pending requests, which get no reply."""
        del self.connection.channels[self.number]
        self.closed = True
        self._discard_prefetched()
        for pending in self.waiting:
            if pending.method == "channel.close":
                pending.succeed(None)
        self.fail_all(self._closed_error())

    def _closed_by_broker(self, error: Exception) -> None:
        """Handle the broker's `channel.close`: fail a waiting call, or else the next call."""
        del self.connection.channels[self.number]
        self._close_reason = error
        self.closed = True
        self._discard_prefetched()
        if not self.fail_all(error):
            self.error = error
        if self.error is not None or self.listener.closed is not None:
            self.connection.inbox.append(partial(self._notify_closed, error))
        self.listener.ended()

    def fail_all(self, error: Exception) -> bool:
        """Fail all pending requests and confirm waits, and return whether one received `error`.

        The request for the failed method receives it, or else the oldest request. The remaining
        ones get a generic "channel is closed" error.
        """
        waiting, self.waiting = self.waiting, deque()
        method = error.method if isinstance(error, exceptions.AMQPError) else ""
        awaited = [each for each in waiting if not each.abandoned]
        recipient = next((each for each in awaited if each.method == method), None)
        if (
            recipient is None
            and awaited
            and not (method == "basic.publish" and self.publish_tracker.has_waiters)
        ):
            recipient = awaited[0]
        self.error = error if recipient is None else None
        for pending in waiting:
            closed_error = exceptions.RecoverableConnectionError(
                "the channel is closed", pending.method
            )
            pending.fail(error if pending is recipient else closed_error)
        self.publish_tracker.abandon()  # the first confirm waiter receives the error
        reported = self.error is None
        self.error = None
        return reported

    def _notify_closed(self, why: Exception) -> None:
        reported = self.listener.closed is not None and self.listener.closed(why)
        error, self.error = self.error, None
        if error is not None and not reported:
            raise error
