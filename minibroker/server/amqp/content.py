"""The content of a channel in AMQP's frames: a header, and a body in pieces."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

from ...errors import FrameInvalid, UnexpectedFrame
from ...model.counts import count_size
from ...model.limits import check_size
from ...wire.amqp import decode_properties
from ...wire.amqp.frames import BASIC
from ...wire.amqp.spec import BasicPublish
from ..channels import ABSOLUTE_MAX, ServerChannel

if TYPE_CHECKING:
    from ...model.channel import Channel
    from ...wire.amqp.spec import MethodRecord
    from ...wire.properties import Properties
    from .amqp_connection import AMQPConnection

_read_header = struct.Struct(">HHQ").unpack_from
HEADER_SIZE = 12


class Content:
    """A publish whose header and body are still coming."""

    __slots__ = ("method", "parts", "properties", "size", "waiting")

    def __init__(self, method: BasicPublish) -> None:
        self.method = method
        self.properties: Properties | None = None
        """None while the header has not come."""
        self.size = 0
        """Bytes of the body."""
        self.waiting = 0
        """Bytes of it that have not come."""
        self.parts: list[bytes] = []

    def unexpected_method(self) -> UnexpectedFrame:
        """What is said to a method that comes before the content is whole."""
        if self.properties is None:
            return UnexpectedFrame(
                f"expected content header for class {BASIC}, got non content header frame instead"
            )
        return UnexpectedFrame("expected content body, got non content body frame instead")


class FramedChannel(ServerChannel):
    """A channel whose content comes in frames of AMQP."""

    __slots__ = ("marks",)

    connection: AMQPConnection
    content: Content | None

    def __init__(self, connection: AMQPConnection, number: int, model: Channel) -> None:
        super().__init__(connection, number, model)
        own = number.to_bytes(2, "big")
        self.marks = b"\x01" + own, b"\xce\x02" + own, b"\xce\x03" + own
        """How a method begins on it, a header, and a body: the latter two behind another frame."""

    def method(self, method: MethodRecord, class_id: int, method_id: int) -> None:
        """Do what a method asks for; a publish waits for its content."""
        if type(method) is BasicPublish:
            self.content = Content(method)
        else:
            super().method(method, class_id, method_id)

    def header(self, payload: bytes) -> None:
        """A content header. Raises AMQPError."""
        content = self.content
        if content is None:
            raise UnexpectedFrame("expected method frame, got non method frame instead")
        if content.properties is not None:
            raise UnexpectedFrame("expected content body, got non content body frame instead")
        class_id, _, size = _read_header(payload)
        if class_id != BASIC:
            raise UnexpectedFrame(
                f"expected content header for class {BASIC}, got one for class {class_id} instead"
            )
        if size > ABSOLUTE_MAX:
            raise FrameInvalid(f"content of {size} bytes is over {ABSOLUTE_MAX}")
        content.properties = self.connection.properties.get(payload[HEADER_SIZE:])
        content.size = content.waiting = size
        if not size:
            self._complete(content)

    def body(self, payload: bytes) -> None:
        """A piece of a body. Raises AMQPError."""
        content = self.content
        if content is None:
            raise UnexpectedFrame("expected method frame, got non method frame instead")
        if content.properties is None:
            raise UnexpectedFrame(
                f"expected content header for class {BASIC}, got non content header frame instead"
            )
        content.waiting -= len(payload)
        if content.waiting < 0:
            raise FrameInvalid(f"content has {-content.waiting} bytes more than announced")
        if payload and content.size <= self.model.max_message_size:  # else it is only counted
            content.parts.append(payload)
        if not content.waiting:
            self._complete(content)

    def _complete(self, content: Content) -> None:
        self.content = None
        check_size(content.size, self.model.max_message_size)
        method, properties = content.method, content.properties
        assert properties is not None
        count_size(self.model.vhost.host.sizes, content.size)
        self.model.publish(
            method.exchange,
            method.routing_key,
            b"".join(content.parts),
            properties,
            method.mandatory,
            immediate=method.immediate,
        )


def decoded(payload: bytes) -> Properties:
    """The properties of a content header, which know how they are encoded."""
    properties, end = decode_properties(payload)
    if end != len(payload):
        raise FrameInvalid(f"{len(payload) - end} bytes behind the properties")
    if properties.encoded is None:
        properties.encoded = payload
    return properties
