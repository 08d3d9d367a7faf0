"""A connection's methods, errors and events: everything above its frames.

`amqp_connection` adds the framing, and `channel` has the methods on one channel.
"""

from __future__ import annotations

import re
from abc import abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from ...errors import (
    AMQPError,
    ChannelException,
    ChannelInvalid,
    NotAllowed,
    SyntaxInvalid,
)
from ...jobs.names import WORKER_TAG_PREFIX
from ...model.access import AnswerPending
from ...model.admission import JOBS_ARE_BLOCKED, PublishDeferred
from ...model.channel import Channel
from ...model.commits import Committed
from ...model.events import Blocked, Cancelled, ChannelClosed, Confirmed, Returned
from ...model.flow_control import ADMITTED
from ...model.message import Message
from ...model.queues import Entry
from ...wire.amqp import spec
from ...wire.amqp.frames import Piece, method_frame
from ...wire.amqp.spec import MethodRecord
from ...wire.fields import short
from ...wire.large_bodies import coalesce
from ...wire.properties import Properties
from ..protocol import CLOSING, DELIVERY_WINDOW, OPEN, ServerConnection
from ..sasl import LoginRefused
from .channel import ServerChannel
from .deliveries import DeliveryEncoder
from .job_requests import JobRequests
from .large_headers import Encode, without_largest_headers

OPEN_CHANNEL, CLOSE, CLOSE_OK = (20, 10), (20, 40), (20, 41)
CLOSING_IDS = {(10, 50), (10, 51)}
UPDATE_SECRET = (10, 70)
BASIC_PUBLISH = (60, 40)
_QUOTED_OCTETS = re.compile(r"<<.*>>")
MAX_REASON = 255
"""Maximum size in bytes of the text of `connection.blocked`, which is a short string."""


class Extensions(NamedTuple):
    """The client property `minibroker.extensions`. Source: docs/reference/amqp-extensions.md."""

    credit: int
    """The initial credit in bytes; 0 is unlimited."""
    returns_rejected: bool


class MethodConnection(ServerConnection):
    """The part of `AMQPConnection` that handles whole methods. Guarded by the broker's lock."""

    deliveries: DeliveryEncoder
    """The encoder for outgoing messages."""
    login_budget = 16 << 10
    """Twice the size of the one frame that a login takes."""
    reports_counts = True
    extensions: Extensions | None = None
    """The choices of a client on `minibroker://` or a shared directory; `None` for any other."""

    def begin(self) -> None:
        """Initialize with no channels and with AMQP 0-9-1 method encoding."""
        self.capabilities: frozenset[str] = frozenset()
        """The capabilities that the client announced."""
        self.channels: dict[int, Any] = {}
        """The `ServerChannel` instances, by channel number."""
        self.method_frame = method_frame
        """The method encoder, which is replaced for AMQP 0-8 clients."""
        self._close_replies: dict[int, Piece] = {}
        """The last `channel.close-ok` frame of each channel number that has not been reopened."""
        self.deferred: tuple[ServerChannel, PublishDeferred] | None = None
        """The publish that is waiting for disk space. No later frame is handled before it."""
        self.parked: dict[int, tuple[ServerChannel, PublishDeferred]] = {}
        """The publishes of jobs that hold up only their own channel, by channel number."""
        self.in_flight_allowance = 0
        """Message bytes that are still accepted on a full disk. See `directory_output`."""
        self.awaits_receipt = False
        """Whether the output includes a reply that implies a write. See `directory_output`."""
        self.can_withhold_output = False
        self.job_requests = JobRequests(self)

    @abstractmethod
    def handshake_method(self, method: MethodRecord) -> bool:
        """Handle a handshake method, and return whether it is valid in the current state."""

    @abstractmethod
    def new_channel(self, number: int, model: Channel) -> ServerChannel:
        """Create the `ServerChannel` for a model channel."""

    def delivery_capacity(self) -> int:
        """Return the client's remaining credit in bytes, capped at one delivery window."""
        return min(DELIVERY_WINDOW, self.deliveries.credit)

    # -- Input

    def dispatch(
        self, number: int, ids: tuple[int, int], decode: Callable[[], MethodRecord]
    ) -> None:
        """Handle a method received on channel `number`.

        `ids` are its class and method IDs. `decode` returns the method record or raises
        `AMQPError`; it is not called if the method is ignored.
        """
        if self.state is CLOSING and ids not in CLOSING_IDS:
            return
        channel = self.channels.get(number)
        if channel is not None and channel.model.closed:
            self.drain()  # the broker may have just closed the channel
        if channel is not None and channel.closing:
            self._close_method(channel, ids)
            return
        try:
            if channel is not None and channel.content is not None:
                ids = (60, 40)
                raise channel.content.unexpected()
            method = decode()
            if channel is not None:
                channel.method(method)
            elif number == 0:
                self._connection_method(method)
            else:
                self._open_channel(number, method)
        except AMQPError as error:
            self.handle_error(channel, error, *ids)
        except AnswerPending as pending:
            self.wait_for(pending, partial(self.dispatch, number, ids, decode))

    def handle_error(
        self, channel: ServerChannel | None, error: AMQPError, class_id: int, method_id: int
    ) -> None:
        """Close the channel for a channel error, or the connection for any other error."""
        if channel is not None and channel.model.closed:
            self.drain()
            if channel.closing:
                return  # the broker has just closed the channel, so its frames are ignored (22)
        if channel is not None and isinstance(error, PublishDeferred):
            self._defer(channel, error)
        elif channel is not None and isinstance(error, ChannelException):
            self.owner.log(
                "channel closed", channel=channel.number, reason=error.log_text, user=self.user
            )
            group = channel.model.connection._record_error("channel", error)
            channel.error_records = (group, error._refusal) if error._refusal else (group,)
            self.drain()
            channel.model.close()
            channel.send_close(error, class_id, method_id)
        else:
            self.fail(error, class_id, method_id)

    def log_text(self, error: AMQPError, class_id: int, method_id: int) -> str:
        """Return the log text for a connection error, without quoted input near a password."""
        if self.user and (class_id, method_id) != UPDATE_SECRET:
            return error.log_text
        if isinstance(error, SyntaxInvalid):
            return f"{error.reply_name} - malformed frame, not shown because it may have a password"
        return _QUOTED_OCTETS.sub("<<...>>", error.log_text)

    def error_text(self, error: AMQPError, class_id: int, method_id: int) -> str:
        """Return a connection error's log text without quoted frames, which may contain a body."""
        return _QUOTED_OCTETS.sub("<<...>>", self.log_text(error, class_id, method_id))

    # -- Publishes that wait for disk space

    def _defer(self, channel: ServerChannel, publish: PublishDeferred) -> None:
        model = channel.model
        # Other jobs on the connection may be the ones that free the disk.
        if publish.is_from_job and model._confirm_mode and model.connection._marks_jobs:
            self.parked[channel.number] = channel, publish
            return
        if not self._was_in_flight(publish):
            self.deferred = channel, publish
            self.hold(b"", blocked=True)
            return
        self.in_flight_allowance -= publish.size
        channel.model.defers_publishes = False
        self._retry(channel, publish)
        channel.model.defers_publishes = True

    def _was_in_flight(self, publish: PublishDeferred) -> bool:
        journal = self.broker._model.journal
        return (
            journal is not None
            and publish.is_persistent
            and not publish.is_from_job  # a client never holds those back
            and publish.size <= min(self.in_flight_allowance, journal.large_size)
            and journal.committer.admit_copy(publish.size)
        )

    def _retry(self, channel: ServerChannel, publish: PublishDeferred | AnswerPending) -> None:
        try:
            publish.retry(ADMITTED)
        except AMQPError as error:
            self.handle_error(channel, error, 60, 40)
        except AnswerPending as pending:
            self.publish_after(channel, pending)
        except (TypeError, ValueError) as error:  # properties that cannot be stored
            self.fail(SyntaxInvalid(str(error)), 60, 40)

    def publish_after(self, channel: ServerChannel, pending: AnswerPending) -> None:
        """Repeat an interrupted publish when the authentication service has answered."""
        self.wait_for(pending, partial(self._retry, channel, pending))

    def is_behind_parked(self, number: int) -> bool:
        """Return whether a channel has a parked publish, which then holds up all further input."""
        if number in self.parked:
            self.deferred = self.parked.pop(number)
        return self.deferred is not None

    def stays_blocked(self) -> bool:
        """Return whether the client must still wait, and renew its claim for disk space."""
        if self.deferred is None:
            return self.flow_control.blocks_all
        return self._must_wait_for_space(self.deferred[1])

    def take(self) -> list[Piece]:
        """Return and clear the pending output, after repeating the parked publishes that fit."""
        if self.parked or self.flow_control.blocked or self.blocked_sent:
            with self.lock:
                self.poll_broker()
                for number, (channel, publish) in list(self.parked.items()):
                    if self.is_waiting or self._repeat is not None:
                        break
                    if number in self.parked and not self._must_wait_for_space(publish):
                        del self.parked[number]
                        self._retry(channel, publish)
                self._notify_jobs()
        output = super().take()
        if self.deliveries.has_large_pieces:
            self.deliveries.has_large_pieces, self.has_large_pieces = False, True
            output = list(coalesce(output))
        if self.job_requests.is_paused:
            self.job_requests.resume()
        return output

    def _notify_jobs(self) -> None:
        """Report a full directory to a `Worker`, or a client whose job waits, but keep reading."""
        model = self.model
        if model is None or not model._marks_jobs or self.state is not OPEN:
            return
        tags = (tag for channel in model.channels for tag in channel.consumers)
        is_affected = self.flow_control.is_disk_full and (
            bool(self.parked) or any(tag.startswith(WORKER_TAG_PREFIX) for tag in tags)
        )
        if is_affected or self.parked:
            self.flow_control.call_when_unblocked(self.owner.wake)
        if self.is_blocked or self.peer.via_directory or is_affected == self.blocked_sent:
            return
        if is_affected:
            self.blocked_sent = self.send_blocked(self.flow_control.blocked_reason or "")
        else:
            self.send_unblocked()
            self.blocked_sent = False

    def consume_held(self, data: bytes) -> None:
        """Repeat any deferred publish, and then handle the input that follows it."""
        if self.deferred is not None:
            deferred, self.deferred = self.deferred, None
            self._retry(*deferred)
        if self.is_waiting:
            self.hold(data)
        else:
            self.consume(data)

    # -- Methods on channel 0 and on channels that are not open

    def _connection_method(self, method: MethodRecord) -> None:
        if isinstance(method, spec.ConnectionClose):
            self._withdraw_close_replies()
            self.close_model()
            self.send(0, spec.ConnectionCloseOk())
            self.linger("closed by the client")
        elif self.state is CLOSING:
            self.hang_up("")  # connection.close-ok
        elif self.state is OPEN and isinstance(method, spec.ConnectionUpdateSecret):
            assert self.model is not None
            self.broker._refresh_access(self.model)
            self.send(0, spec.ConnectionUpdateSecretOk())
        elif self.state is OPEN and self.extensions and isinstance(method, spec.ConnectionCredit):
            self.deliveries.credit += method.size
            self.owner.wake()
        elif not self.handshake_method(method):
            raise ChannelInvalid(f"unexpected method in connection state {self.state.value}")

    def _withdraw_close_replies(self) -> None:
        """Remove `channel.close-ok` frames from the pending output, on `connection.close`.

        RabbitMQ sends none at this point, and a client may have discarded its channels already.
        """
        # Compare by identity, because a message body could contain the same bytes.
        replies = set(map(id, self._close_replies.values()))
        self.out[:] = [piece for piece in self.out if id(piece) not in replies]

    def _open_channel(self, number: int, method: MethodRecord) -> None:
        if self.model is None or self.state is not OPEN:
            raise ChannelInvalid(f"unexpected method in connection state {self.state.value}")
        if not isinstance(method, spec.ChannelOpen):
            raise ChannelInvalid("expected 'channel.open'")
        if len(self.channels) >= self.channel_max:
            self.fail(
                NotAllowed(
                    f"number of channels opened ({len(self.channels)}) has reached the negotiated "
                    f"channel_max ({self.channel_max})"
                )
            )
            return
        self.channels[number] = self.new_channel(number, self.model.channel(number))
        self._close_replies.pop(number, None)
        self.send(number, spec.ChannelOpenOk())

    def _close_method(self, channel: ServerChannel, ids: tuple[int, int]) -> None:
        if ids == BASIC_PUBLISH:
            channel.count_discarded()
        elif ids == CLOSE_OK:
            del self.channels[channel.number]
        elif ids == CLOSE:  # simultaneous close: the reply to the server's is still due
            self.send_channel_close_ok(channel.number)
        elif ids == OPEN_CHANNEL:
            self.fail(ChannelInvalid("second 'channel.open' seen"), *ids)

    def try_log_in(self, mechanism: str, response: bytes) -> bool:
        """Authenticate the client and return whether it succeeded.

        On failure, a client with the `authentication_failure_close` capability receives
        `connection.close`. Any other client is disconnected after a delay, without a reply (10).
        """
        try:
            self.log_in(mechanism, response)
        except LoginRefused as error:
            if "authentication_failure_close" in self.capabilities:
                self.fail(error)
            else:
                self.state = CLOSING
                self.set_deadline(self.settings.refusal_delay, "")
            return False
        return True

    # -- Output

    def send(self, number: int, method: MethodRecord) -> None:
        """Queue a method for sending."""
        frame = self.method_frame(number, method)
        self.reply_bytes += len(frame)
        self.out.append(frame)

    def send_channel_close_ok(self, number: int) -> None:
        """Queue `channel.close-ok`, which a `connection.close` in the same input withdraws."""
        self.send(number, spec.ChannelCloseOk())
        self._close_replies[number] = self.out[-1]

    def send_content(self, number: int, method: MethodRecord, message: Message) -> None:
        """Queue a method and its message for sending."""
        start = len(self.out)
        self.deliveries.content(number, method, message, self.out)
        self.reply_bytes += sum(map(len, self.out[start:]))

    def shorten_headers(self, properties: Properties, encode: Encode, limit: int) -> bytes:
        """Encode properties that exceed `limit` bytes without their largest headers, and log it."""
        size = len(encode(properties))
        self.reply_bytes += size  # limits how often one read can cause this work
        shortened, omitted = without_largest_headers(properties, encode, limit)
        reason = f"properties of {size} bytes do not fit the client's frame_max ({self.frame_max})"
        self.owner.log("headers omitted", headers=short.repr(omitted), reason=reason)
        return encode(shortened)

    def drain(self) -> None:  # noqa: C901 -- the hot path, with calls inlined
        """Encode the deliveries and events in the model's delivery queue as frames, in order."""
        if self.model is None or not self.model.delivery_queue:
            return
        delivery_queue, out, deliver = self.model.delivery_queue, self.out, self.deliveries.deliver
        confirmed: dict[ServerChannel, None] = {}
        confirming: ServerChannel | None = None
        while delivery_queue:
            item = delivery_queue.popleft()
            if type(item) is Confirmed:
                if confirming is None or confirming.model is not item.channel:
                    channel = self.channels.get(item.channel.number)
                    if channel is None or channel.model is not item.channel:
                        continue
                    confirming, confirmed[channel] = channel, None
                confirms = confirming.confirms  # pyright: ignore[reportOptionalMemberAccess]  # set above
                if item.ok and item.tag == confirms.up_to + 1 and not confirms.out_of_order:
                    confirms.up_to = item.tag  # the common case of `add`, inlined
                    confirms.unsent_acks += 1
                else:
                    confirms.add(item.tag, item.multiple, item.ok)
            elif isinstance(item, Entry):
                try:
                    deliver(item, out)
                except (TypeError, ValueError) as error:
                    self.undeliverable(item, error)
            else:
                self._forward_event(item)
                confirming = None
        for channel in confirmed:
            for answer in channel.confirms.take():
                self.send(channel.number, answer)

    def undeliverable(self, entry: Entry, error: Exception) -> None:
        """Log and drop a message that cannot be encoded.

        Such a message can only be published in process, on a broker without a data directory. It is
        not dead-lettered, because that could route it back here indefinitely.
        """
        self.owner.log("dropped", queue=entry.queue.name, reason=str(error))
        consumer = entry.consumer
        if consumer is not None and consumer.channel._unacked.get(entry.tag) is entry:
            consumer.channel.ack(entry.tag)

    def _forward_event(self, event: object) -> None:
        """Forward a model event to the client.

        `Unblocked` is ignored, because flow control may still be active for another reason.
        """
        if isinstance(event, Returned):
            message = event.message
            route = message.exchange, message.routing_key
            method = spec.BasicReturn(event.reply_code, event.reply_text, *route)
            self.send_content(event.channel.number, method, message)
        elif isinstance(event, Cancelled):
            self.deliveries.clear_cache()
            if "consumer_cancel_notify" in self.capabilities:
                self.send(event.channel.number, spec.BasicCancel(event.consumer_tag, nowait=True))
        elif isinstance(event, Blocked):
            self.notify_blocked()
        elif isinstance(event, ChannelClosed | Committed):
            channel = self.channels.get(event.channel.number)
            if channel is None or channel.model is not event.channel:
                return
            if isinstance(event, ChannelClosed):
                channel.send_close(event.error, 0, 0)
            elif event.error is None:
                self.send(channel.number, spec.TxCommitOk())
            else:
                self.handle_error(channel, event.error, 90, 20)

    def send_blocked(self, reason: str) -> bool:
        """Send `connection.blocked` if the client has the capability, and return whether it has."""
        if "connection.blocked" not in self.capabilities:
            return False
        if self.accepts_detail and self.flow_control.is_disk_full:
            reason = self.flow_control.detail_for(self.model)
            if self.parked or (self.deferred is not None and self.deferred[1].is_from_job):
                reason = f"{reason}; {JOBS_ARE_BLOCKED}"
            reason = reason.encode(errors="replace")[:MAX_REASON].decode(errors="ignore")
        self.send(0, spec.ConnectionBlocked(reason))
        return True

    def send_unblocked(self) -> None:
        """Send `connection.unblocked`."""
        self.send(0, spec.ConnectionUnblocked())

    def send_closing(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Send `connection.close`."""
        self.send(0, spec.ConnectionClose(error.reply_code, error.reply_text, class_id, method_id))

    def close_model(self) -> None:
        """Close the model connection and drop all channels."""
        super().close_model()
        self.channels.clear()
        self.parked.clear()
        self.deferred = None
