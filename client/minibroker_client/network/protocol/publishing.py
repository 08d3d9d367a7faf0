"""Encodes the frames of a publish. Source: AMQP 0-9-1 section 4.2."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import TYPE_CHECKING

from minibroker.common.publish_roles import role_in
from minibroker.errors import SyntaxInvalid
from minibroker.wire.amqp import encode_properties
from minibroker.wire.amqp.constants import (
    BODY,
    FRAME_END,
    FRAME_OVERHEAD,
    HEADER,
    METHOD,
    ROLE_TICKET,
)
from minibroker.wire.amqp.frames import BASIC, Piece, body_frames
from minibroker.wire.amqp.layout import encode_short_string
from minibroker.wire.amqp.property_list import check_header_count
from minibroker.wire.fields import MAX_VALUES
from minibroker.wire.large_bodies import LARGE_BODY_SIZE, MAX_BODY_SIZE
from minibroker.wire.properties import Properties

from ...transport.method_fields import check_names, is_finite
from .deliveries import cache_put

if TYPE_CHECKING:
    from .connection import ProtocolConnection

PUBLISH = 60 << 16 | 40
TICKET_AT = 11
"""The offset of the reserved `ticket` field in the frame of a `basic.publish`."""
MAX_JOINED_BODY = 2 * LARGE_BODY_SIZE
"""The size in bytes up to which copying a body costs less than two more system calls."""
_pack_header = struct.Struct(">IHHQ").pack
_pack_publish_start = struct.Struct(">BHII2x").pack
_pack_publish_end = struct.Struct(">?BBH").pack
_pack_body = struct.Struct(">BBHI").pack
_END = b"\xce"


class PublishEncoder:
    """Encodes the publishes of one channel, within its connection's negotiated limits."""

    __slots__ = ("_connection", "_max_small_body", "_max_small_properties", "_number", "_prefixes")

    def __init__(self, connection: ProtocolConnection, number: int) -> None:
        self._connection = connection
        self._number = number
        self._max_small_body = min(connection.frame_max - FRAME_OVERHEAD, MAX_JOINED_BODY)
        self._max_small_properties = min(connection.max_properties_size, MAX_VALUES)
        self._prefixes: dict[tuple[str, str, bool], bytes] = {}

    def properties(self, properties: Properties) -> bytes:
        """Encode properties for a content header, and cache the result on the instance.

        Raises `ValueError` for properties that would make the broker close the connection: they
        exceed one frame, they have more values than MiniBroker decodes, or the broker is RabbitMQ
        and a header contains NaN or infinity, which Erlang cannot represent.
        """
        data = properties.encoded or encode_properties(properties)
        max_size = self._connection.max_properties_size
        if len(data) > max_size:
            raise ValueError(
                f"properties and headers take {len(data)} bytes, but only {max_size} fit in a frame"
            )
        if len(data) > MAX_VALUES and not self._connection.is_erlang:
            try:
                check_header_count(data)
            except SyntaxInvalid:
                raise ValueError(
                    f"the headers have more than {MAX_VALUES} values: put the data in the body"
                ) from None
        if self._connection.is_erlang and (
            0x7F in data or 0xFF in data
        ):  # first byte of NaN or inf
            for name, value in (properties.headers or {}).items():
                if not is_finite(value):
                    raise ValueError(f"header {name!r}: RabbitMQ does not accept NaN or infinity")
        properties.encoded = data
        return data

    def frames(
        self, exchange: str, routing_key: str, body: bytes, properties: Properties, mandatory: bool
    ) -> Sequence[Piece]:
        """Return the frames of a publish, in pieces. A large body is not copied.

        Raises `ValueError` if the exchange or routing key exceeds 255 bytes, or if the message
        would make the broker close the connection.
        """
        connection = self._connection
        prefix = self._prefixes.get((exchange, routing_key, mandatory))
        if prefix is None:
            prefix = self._build_prefix(exchange, routing_key, mandatory)
        encoded = properties.encoded
        if encoded is None or len(encoded) > self._max_small_properties:
            encoded = self.properties(properties)
        size = len(body)
        if connection.directory_id and (
            role := role_in(connection.directory_id, routing_key, size)
        ):
            prefix = prefix[:TICKET_AT] + bytes((ROLE_TICKET, role)) + prefix[TICKET_AT + 2 :]
        header = _pack_header(12 + len(encoded), BASIC, 0, size)
        if 0 < size <= self._max_small_body:
            body_start = _pack_body(FRAME_END, BODY, self._number, size)
            return (b"".join((prefix, header, encoded, body_start, body, _END)),)
        if size > MAX_BODY_SIZE:
            raise ValueError(f"the body has {size} bytes, but the limit is {MAX_BODY_SIZE}")
        return prefix, header, encoded, _END, *body_frames(self._number, body, connection.frame_max)

    def _build_prefix(self, exchange: str, routing_key: str, mandatory: bool) -> bytes:
        """Encode and cache the method frame and the constant start of the header frame."""
        check_names(exchange, routing_key)
        # Not `method_frame`, which is too slow for routing keys that differ for each message.
        names = encode_short_string(exchange) + encode_short_string(routing_key)
        start = _pack_publish_start(METHOD, self._number, 7 + len(names), PUBLISH)
        prefix = start + names + _pack_publish_end(mandatory, FRAME_END, HEADER, self._number)
        cache_put(self._prefixes, (exchange, routing_key, mandatory), prefix)
        return prefix
