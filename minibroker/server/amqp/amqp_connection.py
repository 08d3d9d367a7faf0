"""One AMQP 0-9-1 client connection. It owns no socket, clock or thread.

Publishes and acks are the most frequent methods, so a fast path handles them without building
method records.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from ...errors import AMQPError, FrameInvalid, UnexpectedFrame
from ...model.access import AnswerPending
from ...model.channel import Channel
from ...wire.amqp import decode_method, version_0_8
from ...wire.amqp.constants import BODY, FRAME_END, HEADER, HEARTBEAT, HEARTBEAT_FRAME, METHOD
from ...wire.amqp.frames import Piece
from ...wire.amqp.reading import LATER, STOP, FrameReader, describe_frame
from ...wire.amqp.spec import BasicAck, ChannelFlowOk, MethodRecord
from ...wire.large_bodies import LargeBody
from ..protocol import CLOSED, CLOSING, GREETING, OPEN, PROTOCOL_HEADER_SIZE
from ..settings import DEFAULT_FRAME_MAX
from .deliveries import DeliveryEncoder
from .handshake import STEPS, handle_protocol_header
from .methods import MethodConnection
from .publishing import (
    HEADER_SIZE,
    PUBLISH,
    FramedChannel,
    PropertiesCache,
    PublishReader,
    role_of,
)

ACK = 60 << 16 | 80
ACK_SIZE = 13
FLOW_OK = 20 << 16 | 21
PUBLISH_IDS = b"\x00\x3c\x00\x28"
_read_ids = struct.Struct(">HH").unpack_from
_read_head = struct.Struct(">II").unpack_from
_read_ack = struct.Struct(">11sQBB").unpack_from
_pack_flow_ok = struct.Struct(">BHII?B").pack
_pack_ack = struct.Struct(">BHIIQ?B").pack


class AMQPConnection(MethodConnection):
    """The server side of an AMQP 0-9-1 connection. Guarded by the broker's lock."""

    heartbeat_frame = HEARTBEAT_FRAME

    def begin(self) -> None:
        """Create the reader and encoder, with the minimum `frame_max` until it is negotiated."""
        super().begin()
        frame_min = self.broker.profile.frame_min
        self.deliveries = DeliveryEncoder(frame_min, self.shorten_headers)
        self.properties = PropertiesCache()
        self.publisher = PublishReader(self.properties)
        self.reader = FrameReader(
            self._handle_frame, self._fast_path, frame_min, self._handle_frame
        )
        self.speaks_0_8 = False
        """Whether the client uses AMQP 0-8."""

    # -- Input

    def consume(self, data: bytes) -> None:
        """Parse and handle the next bytes from the client."""
        if self.state is GREETING:
            if len(data) < PROTOCOL_HEADER_SIZE:
                self.keep_partial(data, PROTOCOL_HEADER_SIZE - len(data))
                return
            handle_protocol_header(self, data[:PROTOCOL_HEADER_SIZE])
            data = data[PROTOCOL_HEADER_SIZE:]
            if self.state is CLOSED:
                return
        try:
            rest = self.reader.read(data)
        except AMQPError as error:
            self.fail(error)
            return
        if rest and self.state is not CLOSED:
            self.hold(rest, self._blocked)

    def direct_buffer(self) -> memoryview | None:
        """Return the buffer for the next bytes of a large body, or `None` to use `receive`."""
        if self.reader.missing <= DEFAULT_FRAME_MAX:  # see `missing_frame_bytes`
            return None
        with self.lock:
            return self.reader.direct_buffer(self._body_of)

    def _body_of(self, number: int) -> LargeBody | None:
        channel: FramedChannel | None = self.channels.get(number)
        return None if channel is None or self.held is not None else channel.incomplete_body()

    def direct_buffer_updated(self, size: int) -> None:
        """Account for `size` bytes that were read into the buffer from `direct_buffer`."""
        self.heartbeats.received = True
        with self.lock:
            self.reader.direct_buffer_updated(size)
            self.limit_queued_events(size)

    def missing_frame_bytes(self) -> int:
        """Return how many bytes the buffered frame lacks. The next read has room for them."""
        return self.reader.missing

    def needs_flush(self) -> bool:
        """Return whether there are replies, or the connection is in any unusual state."""
        is_usual = self.state is OPEN and self.held is None and not self.flow_control.blocked
        return not is_usual or bool(self.out or self.parked or self.blocked_sent)

    def _fast_path(self, number: int, data: bytes, at: int) -> int:
        """Handle the publishes, acks or body frames that start at offset `at`, if any.

        Returns the offset after the handled frames, or `at` if the fast path does not apply.
        """
        channel: FramedChannel | None = self.channels.get(number)
        if channel is None or channel.closing or len(data) - at < 21:
            return at  # 21 bytes is the size of an ack, and every publish is longer
        if self.deferred is not None or number in self.parked or self.is_waiting:
            return at
        if channel.content is not None or data[at] == BODY:
            return channel.read_body_frames(data, at, self.reader.limit)
        size, code = _read_head(data, at + 3)
        after = at
        if code == PUBLISH:
            try:
                after = self.publisher.run(channel, data, at, self.deliveries.max_body_per_frame)
                if self.extensions and not channel.model._confirm_mode:
                    self.publishes += self.publisher.count
            except AMQPError as error:
                self.handle_error(channel, error, 60, 40)
                after = self.publisher.at
            except AnswerPending as pending:
                self.publish_after(channel, pending)
                after = self.publisher.at
        elif code == ACK and size == ACK_SIZE and data[at + 20] == FRAME_END:
            after = self._handle_acks(channel, data, at)
        return after if self.state is not CLOSED else len(data)

    def _handle_acks(self, channel: FramedChannel, data: bytes, at: int) -> int:
        """Handle an ack and any directly following acks of consecutive tags.

        Returns the offset after the last ack handled.
        """
        begin, first, bits, _ = _read_ack(data, at)
        last, at, end = first, at + 21, len(data) - 21
        try:
            if bits & 1:
                channel.model.ack(first, multiple=True)
                return at
            while at <= end and _read_ack(data, at) == (begin, last + 1, 0, FRAME_END):
                last, at = last + 1, at + 21
            channel.ack_range(first, last)
        except AMQPError as error:
            self.handle_error(channel, error, 60, 80)
        return at

    def _handle_frame(
        self, kind: int, number: int, payload: bytes, body: Sequence[Piece] = ()
    ) -> str | None:
        """Handle one frame, or return `LATER` if it must wait. See `BodyHandler` for `body`."""
        if self.is_waiting:
            return LATER
        if (
            self.deferred is not None
            or (self.parked and self.is_behind_parked(number))
            or (self.flow_control.blocks_all and self._must_wait(kind, number, payload))
        ):
            self._blocked = True
            return LATER
        if kind == METHOD and len(payload) >= 4:
            method = version_0_8.to_0_9_1(payload) if self.speaks_0_8 else payload
            if payload.startswith(PUBLISH_IDS) and number in self.channels:
                self.channels[number].model._role = role_of(payload[4:6])
            self.dispatch(number, _read_ids(method), lambda: decode_method(method))
        elif kind == BODY or (kind == HEADER and len(payload) >= HEADER_SIZE):
            self._handle_content(kind, number, payload, body)
        elif kind != HEARTBEAT or payload:
            raise FrameInvalid(describe_frame(kind, payload, "unknown_frame"))
        elif number:
            raise UnexpectedFrame(describe_frame(kind, payload))
        return STOP if self.state is CLOSED or self.full else None

    def _must_wait(self, kind: int, number: int, payload: bytes) -> bool:
        """Return whether a frame is part of a publish that flow control applies to."""
        channel = self.channels.get(number)
        if channel is None or channel.closing or channel.may_finish:
            return False
        return kind in {HEADER, BODY} or (kind == METHOD and payload[:4] == PUBLISH_IDS)

    def _handle_content(
        self, kind: int, number: int, payload: bytes, body: Sequence[Piece]
    ) -> None:
        """Handle a content header or body frame.

        Raises `UnexpectedFrame` for an unknown channel.
        """
        channel = self.channels.get(number)
        if self.state is CLOSING or (channel is not None and channel.closing):
            return
        if channel is None:
            raise UnexpectedFrame(
                describe_frame(kind, payload or b"".join(body))
                if number == 0
                else "expected method frame, got non method frame instead"
            )
        ids = (60, 40) if channel.content is not None else (0, 0)
        try:
            channel.handle_content(kind, payload, body)
        except AMQPError as error:
            self.handle_error(channel, error, *ids)
        except AnswerPending as pending:
            self.publish_after(channel, pending)

    def send(self, number: int, method: MethodRecord) -> None:
        """Queue a method for sending. Confirms and receipts bypass the generic encoder."""
        if type(method) is BasicAck:
            tag, multiple = method.delivery_tag, method.multiple
            self.write(_pack_ack(METHOD, number, ACK_SIZE, ACK, tag, multiple, FRAME_END))
        elif type(method) is ChannelFlowOk:
            self.write(_pack_flow_ok(METHOD, number, 5, FLOW_OK, method.active, FRAME_END))
        else:
            super().send(number, method)

    def new_channel(self, number: int, model: Channel) -> FramedChannel:
        """Create a channel that assembles content from header and body frames."""
        return FramedChannel(self, number, model)

    def end(self, reason: str) -> None:
        """Mark the connection closed and discard any partially received frame."""
        super().end(reason)
        self.reader.clear()

    def handshake_method(self, method: MethodRecord) -> bool:
        """Run the handshake step for a method, and return whether it is valid in this state."""
        step = STEPS.get((self.state, type(method)))
        if step is not None:
            step(self, method)
        return step is not None
