"""One AMQP 1.0 client connection: protocol header, SASL, `open`, and dispatch to its sessions.

Source: AMQP 1.0 part 2, 2.2 and 2.4, and part 5, 5.3; RabbitMQ's `rabbit_amqp_reader`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ...errors import (
    AMQPError,
    CommandInvalid,
    ConnectionForced,
    FrameInvalid,
    ResourceError,
    UnexpectedFrame,
)
from ...model.access import AnswerPending
from ...model.events import Blocked, Cancelled, ChannelClosed, Confirmed, Returned
from ...model.queues import Entry
from ...wire.amqp.constants import PROTOCOL_HEADER
from ...wire.amqp1 import frames, records
from ...wire.amqp1.frames import AMQP, MIN_MAX_FRAME_SIZE, SASL, Frame
from ...wire.amqp1.records import (
    Close,
    End,
    Open,
    Record,
    Transfer,
    decode_record,
    decode_transfer_fast,
)
from ...wire.amqp1.values import Array, Budget, Symbol
from ..amqp.handshake import server_properties
from ..node_name import node_name
from ..protocol import (
    CLOSED,
    CLOSING,
    OPEN,
    PROTOCOL_HEADER_SIZE,
    STARTING,
    ServerConnection,
    State,
)
from ..sasl import LoginRefused
from .attaching import attach
from .conditions import NOT_ALLOWED, ConditionError, error_record
from .conversion import to_field
from .publisher import PrefixCache
from .session import Session

DEFAULT_MAX_FRAME_SIZE = 1 << 20
"""Maximum frame size in bytes if the settings have no limit. Larger messages span
several frames.
"""
MAX_SASL_FRAME_SIZE = 8192
"""Maximum frame size in bytes before authentication (RabbitMQ's `INITIAL_MAX_FRAME_SIZE`)."""
MAX_SASL_ITEMS = 16
"""Maximum number of values in a frame before authentication. `sasl-init` has three fields."""
MIN_BUFFER_LIMIT = 64 << 20
"""The lowest `buffer_limit` in bytes, however small the maximum message size is."""
MAX_SESSIONS = 64
"""Maximum number of sessions per connection (RabbitMQ's `session_max_per_connection`)."""
CAPABILITIES = ("LINK_PAIR_V1_0", "ANONYMOUS-RELAY")
VHOST = "vhost:"
SASL_OK, SASL_AUTH_FAILED = 0, 1
NO_IDLE_TIMEOUT = 0xFFFF
AWAITING_HEADER = {State.GREETING, State.TUNING}
"""The states that expect a protocol header rather than a frame: before and after SASL."""

_SESSION_RECORDS: dict[type[Record], Callable[[Session, Any], None]] = {
    records.Attach: attach,
    records.Detach: Session.on_detach,
    records.Disposition: Session.on_disposition,
    records.Flow: Session.on_flow,
}
"""Handlers for the performatives that a client may send in a session, except
`transfer` and `end`.
"""
_SESSION_EVENTS: dict[type, Callable[[Session, Any], None]] = {
    Cancelled: Session.cancelled,
    ChannelClosed: lambda session, event: session.end(event.error),
    Confirmed: Session.confirmed,
    Returned: Session.returned,
}
"""Handlers for the model events that concern a session, except deliveries."""


class AMQP1Connection(ServerConnection):
    """The server side of an AMQP 1.0 connection, without I/O. Guarded by the broker's lock."""

    protocol: str = "AMQP 1-0"
    heartbeat_frame = frames.HEARTBEAT
    reports_counts = True

    def begin(self) -> None:
        """Initialize the state that is specific to AMQP 1.0."""
        self.peer.protocol = "amqp10"
        self.sessions: dict[int, Session] = {}
        """Sessions by channel number, which is the same in both directions."""
        self._max_incoming_frame = self.settings.frame_max or DEFAULT_MAX_FRAME_SIZE
        """Maximum size of an incoming frame, in bytes. `frame_max` limits outgoing frames."""
        self._open_sent = False
        """Whether the server has sent `open`."""
        self.prefix_cache: PrefixCache = {}
        self.backlog = 0
        """Bytes that are waiting for the client's window, in all sessions."""
        self.buffer_limit = max(4 * self.broker.profile.max_message_size, MIN_BUFFER_LIMIT)
        """Maximum bytes of incomplete incoming messages, and maximum size of the backlog."""

    # -- Input

    def consume(self, data: bytes) -> None:
        """Parse and handle the next bytes from the client."""
        at = after = 0
        while self.state is not CLOSED:
            if self.state in AWAITING_HEADER:
                if len(data) - at < PROTOCOL_HEADER_SIZE:
                    break
                header, at = data[at : at + PROTOCOL_HEADER_SIZE], at + PROTOCOL_HEADER_SIZE
                self._handle_protocol_header(header)
                continue
            found, after = self._read_frame(data, at)
            if found is None:
                break
            try:
                if self.flow_control.should_wait and self._is_blockable(found):
                    self.hold(data[at:], blocked=True)
                    return
                self._handle_frame(found)
            except AMQPError as error:
                self.fail(error)
            except AnswerPending as pending:
                self.wait_for(pending)
                after = at
            at = after
            if self.full or self.is_waiting:
                self.hold(data[at:])
                return
        if self.state is not CLOSED and at < len(data):
            self.keep_partial(data[at:], after - len(data))

    def _is_blockable(self, found: Frame) -> bool:
        """Return whether a frame is a `transfer` that flow control applies to.

        A message that counts towards the memory limit may finish, because only that releases it.
        """
        if self.state is not OPEN or not found.body:
            return False
        record, session = decode_record(found.body)[0], self.sessions.get(found.channel)
        if not isinstance(record, Transfer):
            return False
        link = session.links.get(record.handle or 0) if session else None
        return not (self.incomplete.reserved and link and link.incomplete is not None)

    def reserve_input(self, size: int) -> None:
        """Count `size` more bytes of an incomplete message. Raises `ResourceError`."""
        limit, alarm = self.buffer_limit, self.broker._model.alarm
        if self.incomplete.size + size > limit:
            raise ResourceError(f"incomplete messages on this connection exceed {limit} bytes")
        # Transfers announce no size, so the messages that may finish need a common bound.
        if alarm is not None and alarm.reserved > alarm.limit + limit:
            raise ResourceError("incomplete messages on all connections exceed the memory limit")
        self.incomplete.add(size)

    def _read_frame(self, data: bytes, at: int) -> tuple[Frame | None, int]:
        """Read the next frame. On a framing error, send the error and close the connection."""
        max_size = MAX_SASL_FRAME_SIZE if self.state is STARTING else self._max_incoming_frame
        try:
            return frames.read(data, at, max_size)
        except FrameInvalid as error:
            self.fail(error)
            self.hang_up("")
            return None, at

    def _handle_frame(self, found: Frame) -> None:
        expected = SASL if self.state is STARTING else AMQP
        if found.kind != expected:
            raise FrameInvalid(f"unexpected frame type {found.kind} (expected {expected})")
        if not found.body:
            return  # an empty frame is a heartbeat
        budget = Budget(MAX_SASL_ITEMS) if expected == SASL else None
        record, end = decode_transfer_fast(found.body) or decode_record(found.body, 0, budget)
        if isinstance(record, Close):
            self._close()
        elif self.state is OPEN:
            self._handle_session_record(found.channel, record, found.body[end:])
        elif self.state is STARTING and isinstance(record, records.SaslInit):
            self._log_in(record)
        elif self.state is State.OPENING and isinstance(record, Open):
            self._open(record)
        elif self.state is not CLOSING:
            name = type(record).__name__.lower()
            raise UnexpectedFrame(f"unexpected {name} in connection state {self.state.value}")

    # -- Handshake

    def _handle_protocol_header(self, header: bytes) -> None:
        """Handle a protocol header. The first must select SASL, the second AMQP 1.0."""
        if self.state is State.TUNING and header == frames.AMQP1_HEADER:
            self.write(frames.AMQP1_HEADER)
            self.state = State.OPENING
        elif self.state is State.TUNING:
            self.hang_up(f"unexpected protocol header after authentication: {header!r}")
        elif not self.broker.profile.prefers_amqp_1:
            self.write(PROTOCOL_HEADER)
            reason = "the client uses AMQP 1.0, which requires a RabbitMQ 4 profile"
            self.record_error(reason)
            self.hang_up(f"{reason}: {header!r}")
        elif header != frames.SASL_HEADER:
            self.write(frames.SASL_HEADER)
            reason = "the client uses AMQP 1.0 without SASL authentication"
            self.record_error(reason)
            self.hang_up(f"{reason}: {header!r}")
        else:
            self.write(frames.SASL_HEADER)
            offered = self.authenticator.mechanisms
            names = Array(Symbol(each) for each in offered if each != "AMQPLAIN")
            self._send_record(records.SaslMechanisms(names), SASL)
            self.state = STARTING

    def _log_in(self, init: records.SaslInit) -> None:
        try:
            self.log_in(init.mechanism or "", init.initial_response or b"")
        except (LoginRefused, CommandInvalid) as error:
            if isinstance(error, CommandInvalid):
                self.log_refused_login("", str(error))
            self._send_record(records.SaslOutcome(SASL_AUTH_FAILED), SASL)
            self.hang_up("")
        else:
            self._send_record(records.SaslOutcome(SASL_OK), SASL)
            self.state = State.TUNING

    def _open(self, request: Open) -> None:
        max_frame_size, idle = request.max_frame_size, request.idle_time_out or 0
        if max_frame_size is not None and max_frame_size < MIN_MAX_FRAME_SIZE:
            text = (
                f"max_frame_size ({max_frame_size}) < minimum maximum frame size "
                f"({MIN_MAX_FRAME_SIZE})"
            )
            raise ConditionError("amqp:frame-size-too-small", text)
        if 0 < idle < 1000:
            text = f"idle-time-out ({idle} ms) < minimum idle-time-out (1000 ms)"
            raise ConditionError(NOT_ALLOWED, text)
        properties = {
            str(key): to_field(value) for key, value in (request.properties or {}).items()
        }
        self.client_properties = {"connection_name": request.container_id or "", **properties}
        host = request.hostname or ""
        self.attach(host.removeprefix(VHOST) if host.startswith(VHOST) else "/")
        self.frame_max = int(max_frame_size or 0)
        highest = (
            MAX_SESSIONS - 1
            if request.channel_max is None
            else min(request.channel_max, MAX_SESSIONS - 1)
        )
        self.channel_max = highest + 1
        interval = min(idle // 1000 or NO_IDLE_TIMEOUT, self.settings.heartbeat or NO_IDLE_TIMEOUT)
        interval = 0 if interval == NO_IDLE_TIMEOUT else interval
        self.heartbeats.start(self.now(), interval)
        self.state = OPEN
        self._send_open(highest, interval * 1000)

    def _send_open(self, highest_channel: int, idle: int) -> None:
        node = node_name()
        properties = {**server_properties(self.broker.profile), "node": node}.items()
        answer = Open(
            container_id=node,
            max_frame_size=self._max_incoming_frame,
            channel_max=highest_channel,
            idle_time_out=idle or None,
            offered_capabilities=Array(map(Symbol, CAPABILITIES)),
            properties={Symbol(name): each for name, each in properties if isinstance(each, str)},
        )
        self._open_sent = True
        self._send_record(answer)

    # -- Sessions

    def _handle_session_record(self, number: int, record: Record, payload: bytes) -> None:
        session = self.sessions.get(number)
        if session is None:
            self._begin_session(number, record)
        elif isinstance(record, End):
            session.on_end()
            del self.sessions[number]
        elif not session.ended:
            try:
                if isinstance(record, Transfer):
                    session.on_transfer(record, payload)
                elif type(record) in _SESSION_RECORDS:
                    _SESSION_RECORDS[type(record)](session, record)
                else:
                    raise ConditionError(
                        NOT_ALLOWED, f"Unexpected frame {type(record).__name__.lower()}"
                    )
            except ConnectionForced:
                raise
            except AMQPError as error:
                session.end(error)

    def _begin_session(self, number: int, record: Record) -> None:
        if not isinstance(record, records.Begin):
            name = type(record).__name__.lower()
            raise UnexpectedFrame(f"{name} on channel {number}, which has no session")
        if number >= self.channel_max:
            raise FrameInvalid(
                f"channel number ({number}) exceeds maximum channel number ({self.channel_max - 1})"
            )
        assert self.model is not None
        self.sessions[number] = Session(self, self.model.channel(number), record)

    # -- Output

    def _send_record(self, record: Record, kind: int = AMQP) -> None:
        self.write(frames.frame(0, record.encoded(), kind))

    def delivery_capacity(self) -> int:
        """Return how many bytes of deliveries to accept: none if the backlog is half full."""
        return super().delivery_capacity() if self.backlog < self.buffer_limit // 2 else 0

    def drain(self) -> None:
        """Encode the deliveries and events in the model's delivery queue as frames."""
        self.dispatch()
        for session in self.sessions.values():
            session.flush()

    def dispatch(self) -> None:
        """Pass the deliveries and events in the model's delivery queue to their sessions."""
        if self.model is None:
            return
        delivery_queue = self.model.delivery_queue
        while delivery_queue:
            item: Any = delivery_queue.popleft()
            if isinstance(item, Entry):
                assert item.consumer is not None
                session = self.sessions.get(item.consumer.channel.number)
                if session is not None:
                    session.deliver(item)
            elif type(item) in _SESSION_EVENTS:
                session = self.sessions.get(item.channel.number)
                if session is not None and session.model is item.channel:
                    _SESSION_EVENTS[type(item)](session, item)
            elif isinstance(item, Blocked):
                self.notify_blocked()

    # -- Closing

    def _close(self) -> None:
        """Handle `close`, sent either on the client's initiative or in reply to the server's."""
        if self.state is not CLOSING:
            self.close_model()
            if self._open_sent:
                self._send_record(Close())
        self.hang_up("closed by the client" if self.state is not CLOSING else "")

    def send_closing(self, error: AMQPError, class_id: int, method_id: int) -> None:
        """Send `close` with the error or, like RabbitMQ, just disconnect during the handshake.

        `close` must follow an `open`. RabbitMQ's Python client would treat that pair as a lost
        connection, and reconnect indefinitely.
        """
        if self._open_sent:
            self._send_record(Close(error_record(error)))
        else:
            self.hang_up("")

    def close_model(self) -> None:
        """Close the model connection and all sessions."""
        super().close_model()
        for session in self.sessions.values():
            session.close()
        self.sessions.clear()
