"""The native protocol as a client speaks it: batches of publishes, acks, credit, and what comes.

What is published on one channel and may wait becomes one frame. Source: docs/native-protocol.md.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import ceil
from typing import Any, TypeAlias

from minibroker.errors import AMQPError as WireError
from minibroker.wire.amqp.spec import BasicAck
from minibroker.wire.native import (
    ACK,
    CREDIT,
    DELIVER,
    FRAME_MAX,
    GOT,
    HEARTBEAT,
    HEARTBEAT_FRAME,
    HELLO,
    LOGIN,
    MAGIC,
    METHOD,
    OPEN,
    PART,
    PUBLISH,
    RETURN,
    LongBody,
    Reader,
    frame,
    method_frame,
    method_of,
    pack,
    pack_properties,
    part_frames,
    unpack_properties,
)
from minibroker.wire.properties import Properties

from .. import exceptions
from ..transport.base import Address, Fetched, Listener
from .core import ProtocolChannel, ProtocolConnection
from .deliveries import Route, SocketDelivery, remember
from .login import check_offered, client_properties, sasl_response
from .method_fields import check_names, content
from .shell import Shell

Place: TypeAlias = "tuple[str, str, Properties | None, bool, list[Any], bytes]"
"""Exchange, key, properties and `mandatory` of a publish; the same as it is sent; and the payload
of a single message with them, up to its body.
"""
LONG = 1 << 63
"""A number that takes as many bytes as there are."""
MAX_SHORT = 255
"""Bytes of a name."""
SLACK = 1024
"""Bytes of a frame for what is neither body nor properties."""
BATCH = 64 << 10
"""Bytes of one batch of publishes; a single message may be larger."""
OVERHEAD = 5
CREDIT_SIZE = 16 << 20
"""Bytes of deliveries that the broker sends before more are granted: what lies in the inbox."""
SHORT = 256
"""Bytes of packed properties up to which they are worth remembering."""
MISSHAPEN = AttributeError, LookupError, MemoryError, OverflowError, TypeError, ValueError
"""What is raised where values of a frame are not what they have to be."""
DIRECT = 64 << 10
"""Bytes of a part from which on they are read into the place where they stay."""
_pack_tags = struct.Struct(">BQBQ").pack
_pack_size = struct.Struct(">I").pack
_pack_short = struct.Struct(">BB").pack
_pack_long = struct.Struct(">BH").pack


class NativeChannel(ProtocolChannel):
    """A channel of a `NativeConnection`."""

    connection: NativeConnection

    def __init__(self, connection: NativeConnection, number: int, listener: Listener) -> None:
        super().__init__(connection, number, listener)
        self.large: tuple[LongBody, Callable[[bytes], None]] | None = None
        """A body that comes in parts, and who gets it when it is whole."""
        self._place: Place = ("", "", None, False, [], b"")
        """That of the last publish, of whichever thread: it is read and replaced as a whole."""
        self._ack = frame([ACK, number, [LONG, LONG]])[:-18]
        """An ack up to its two tags."""

    def encode(self, properties: Properties) -> bytes:
        """The properties in msgpack."""
        return pack_properties(properties)

    # -- publishing

    def publish(  # noqa: C901 -- the way of each message, where a call costs
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """basic.publish. `ValueError` for a name over 255 bytes."""
        connection = self.connection
        if type(body) is not bytes:
            body = content(body)
        shell = connection.shell
        shell.look()
        if connection.blocked is not None:
            self.before_publish(timeout)
        route = self._place
        if not (
            properties is route[2]
            and routing_key == route[1]
            and exchange == route[0]
            and mandatory is route[3]
        ):
            route = self._begin(exchange, routing_key, properties, mandatory)
        size, confirming, number = len(body), self.confirming, 0
        pieces: tuple[bytes | memoryview, ...] = ()
        if size >= BATCH:  # in frames of its own, which nobody has to copy
            parts = part_frames(self.number, body, connection.frame_max - SLACK)
            pieces = frame([PUBLISH, self.number, [route[4], size]]), *parts
        elif not confirming:  # it leaves at once
            head = _pack_short(0xC4, size) if size < 256 else _pack_long(0xC5, size)
            size += len(route[5]) + len(head)
            pieces = (b"".join((_pack_size(size), route[5], head, body)),)
        with connection.guard:
            if self.closed:
                raise self._why_closed()
            if not pieces:
                number = self._add_to_batch(route[4], body)
            else:
                if connection.batch:
                    connection.settle()
                # No call between these lines: see `ProtocolConnection`.
                if confirming:
                    number = self.confirms.last = self.confirms.last + 1
                    self.confirms.outstanding[number] = None
                else:
                    connection.in_doubt += 1
                connection.out += pieces
                connection.size += size
            done = shell.push(confirming)
        if not done:
            shell.written()
        return number

    def _begin(
        self, exchange: str, routing_key: str, properties: Properties, mandatory: bool
    ) -> Place:
        """A new route."""
        check_names(exchange, routing_key)
        for name in (exchange, routing_key):
            if len(name.encode()) > MAX_SHORT:
                raise ValueError(f"{name[:60]!r}… is longer than {MAX_SHORT} bytes")
        item = [exchange, routing_key, pack_properties(properties), mandatory]
        begun = pack([PUBLISH, self.number, [item, b""]])[:-2]
        route = exchange, routing_key, properties, mandatory, item, begun
        self._place = route
        return route

    def _add_to_batch(self, item: list[Any], body: bytes) -> int:
        """Hold a publish in confirm mode back, with its route unless the one before has it."""
        connection, confirms = self.connection, self.confirms
        size, more = len(body) + OVERHEAD, len(item[2]) + len(item[0]) + len(item[1])
        if connection.batch and (
            connection.batch_channel != self.number or connection.batch_size + size + more >= BATCH
        ):
            connection.settle()
        # No call between these lines: see `ProtocolConnection`.
        number = confirms.last = confirms.last + 1
        confirms.outstanding[number] = None
        if connection.batch and connection.batch_item is item:
            connection.batch += (body,)
        else:
            connection.batch_item, connection.batch_channel = item, self.number
            connection.batch += (item, body)
            size += more
        connection.batch_size += size
        connection.size += size
        return number

    def ack(self, tag: int, multiple: bool = False) -> None:
        """basic.ack. An error comes later: `drain` raises it, or what is called next."""
        if self.base:
            self.ensure_open()
            tag = self.own(tag)
        if multiple:
            self.settled = tag or self.last_tag
            self.tell(BasicAck(tag, multiple=True))
            return
        connection = self.connection
        data = self._ack + _pack_tags(0xCF, tag, 0xCF, tag)
        size = len(data)
        with connection.guard:
            if self.closed:
                raise self._why_closed()
            if connection.batch:
                connection.settle()
            connection.out += (data,)
            connection.size += size
            done = connection.shell.push()
        if not done:
            connection.shell.written()

    # -- frames that come

    def on_deliver(self, payload: list[Any]) -> None:
        """Messages for one consumer; a route stands before those that have it."""
        connection = self.connection
        consumer = self.consumers.get(payload[2])
        tag: int = payload[3] + self.base
        append = connection.inbox.append if consumer is not None else self._pass_over
        redelivered, route = False, None
        for item in payload[4]:
            if item.__class__ is bytes and route is not None:
                append(SocketDelivery(tag, redelivered, route, item, consumer))
                tag += 1
            elif item.__class__ is list:
                route = connection.route_of(item)
                redelivered = item[3]
            elif route is None:
                raise ValueError("a body before its route")
            else:
                large = SocketDelivery(tag, redelivered, route, b"", consumer)
                self._expect(item, partial(_with_body, append, large))
                tag += 1
        self.last_tag = tag - 1 - self.base

    def _pass_over(self, delivery: SocketDelivery) -> None:
        """Its consumer has ended here, before the broker knew."""
        self.connection.passed_over(len(delivery.body))

    def on_got(self, payload: list[Any]) -> None:
        """The answer to `get`."""
        _, _, tag, left, item, body = payload
        self.last_tag = tag
        route = self.connection.route_of(item)

        def complete(body: bytes) -> None:
            delivery = SocketDelivery(tag + self.base, item[3], route, body)
            self.waiting.popleft().succeed(Fetched(delivery, left))

        self._expect(body, complete)

    def on_return(self, payload: list[Any]) -> None:
        """A mandatory message that no queue took."""
        _, _, code, text, item, body = payload
        self._expect(body, partial(self.returned, self.connection.route_of(item), code, text))

    def _expect(self, body: bytes | int, complete: Callable[[bytes], None]) -> None:
        """Call back with a body: at once, or when so many bytes have come in parts."""
        if isinstance(body, bytes):
            complete(body)
        else:
            self.large = LongBody(body), complete

    def on_part(self, payload: list[Any]) -> None:
        """The next bytes of a large body."""
        if self.large is None:
            raise exceptions.UnexpectedFrame("a part of a body that was not announced")
        part, (body, _) = payload[2], self.large
        if len(part) > body.waiting:
            raise exceptions.FrameInvalid("a body is longer than was announced")
        body.room(len(part))[:] = part
        self.placed(len(part))

    def placed(self, size: int) -> None:
        """So many bytes more of the large body lie in their place."""
        assert self.large is not None
        body, complete = self.large
        body.waiting -= size
        if not body.waiting:
            self.large = None
            complete(body.whole())


def _with_body(
    take: Callable[[SocketDelivery], None], delivery: SocketDelivery, body: bytes
) -> None:
    delivery.body = body
    take(delivery)


_OF_CHANNELS = {
    DELIVER: NativeChannel.on_deliver,
    GOT: NativeChannel.on_got,
    PART: NativeChannel.on_part,
    RETURN: NativeChannel.on_return,
}
"""The kinds of frames that carry messages."""


class NativeConnection(ProtocolConnection):
    """One connection that speaks the native protocol."""

    encode = staticmethod(method_frame)
    heartbeat_frame = HEARTBEAT_FRAME
    channel_type = NativeChannel

    def __init__(self, address: Address, shell: Shell) -> None:
        super().__init__(address, shell)
        self._login = sasl_response(address)
        self._reader = Reader(2 * FRAME_MAX)
        self._greeting = b""
        self.frame_max = FRAME_MAX
        self._routes: dict[tuple[str, str, bytes], Route] = {}
        self.batch_item: list[Any] = []
        """The last route in the batch."""
        self.batch_channel = 0
        self.batch_size = 0
        self._credit: int = address.options.get("credit", CREDIT_SIZE)
        self._taken = 0
        """Bytes of deliveries that were handed to the application since the last grant."""
        self.put(MAGIC)

    # -- out

    def settle(self) -> None:
        """Frame the publishes that were held back."""
        while self.batch:
            batch, size = self.batch, self.batch_size
            data = frame([PUBLISH, self.batch_channel, batch])
            if self.batch is batch and self.batch_size == size:  # no signal handler was here
                self.out += (data,)
                self.batch, self.batch_size = [], 0

    def forget(self) -> None:
        """Drop what it keeps, also the publishes that were not sent."""
        super().forget()
        self.batch, self.batch_size = [], 0

    def handed_out(self, size: int) -> None:
        """The application has taken so many bytes of deliveries: grant as many in time."""
        self._taken += size
        if self._taken * 2 >= self._credit:
            self._grant()
            with suppress(exceptions.AMQPError, OSError):  # a loss is found by who reads next
                self.shell.written()

    def passed_over(self, size: int) -> None:
        """So many bytes of deliveries are dealt with: at half of the credit, grant it again."""
        self._taken += size
        if self._taken * 2 >= self._credit:
            self._grant()

    def _grant(self) -> None:
        taken, self._taken = self._taken, 0
        self.put(frame([CREDIT, 0, taken]))

    # -- in

    def receive(self, data: bytes) -> None:
        """Handle the bytes that came from the broker."""
        if self.closed:
            return
        try:
            if self._greeting != MAGIC:
                data = self._greet(data)
            for payload in self._reader.feed(data):
                self._take(payload)
                if self.closed:
                    return
            if self._reader.failure is not None:
                raise self._reader.failure
        except WireError as error:
            self.end(exceptions.error_for_code(error.reply_code, error.reply_text))
        except exceptions.AMQPError as error:
            self.end(error)
        except MISSHAPEN as error:
            self.end(exceptions.SyntaxInvalid(f"a frame of another shape: {error}"))

    def _take(self, payload: list[Any]) -> None:
        kind = payload[0]
        if kind in _OF_CHANNELS:
            channel: Any = self.channels.get(payload[1])
            if channel is not None:  # else it was closed meanwhile
                _OF_CHANNELS[kind](channel, payload)
        elif kind == METHOD:
            self.method(payload[1], method_of(payload[2], payload[3:]))
        elif kind == HELLO:
            self._hello(payload[2])
        elif kind == OPEN:
            self._open(payload[2])
        elif kind != HEARTBEAT:
            raise exceptions.FrameInvalid(f"frame of unknown kind {kind!r}")

    def route_of(self, item: list[Any]) -> Route:
        """The route of its first three fields: one object for those that repeat."""
        key = item[0], item[1], item[2]
        route = self._routes.get(key)
        if route is None:
            route = Route(*key, unpack_properties)
            if len(item[2]) <= SHORT:
                remember(self._routes, key, route)
        return route

    def place(self) -> memoryview | None:
        """Where the next bytes go, in the middle of a large body; None: they are for `receive`."""
        number, left = self._reader.part
        if left < DIRECT or self.closed:
            return None
        channel: Any = self.channels.get(number)
        if channel is None or channel.large is None:
            return None
        body: LongBody = channel.large[0]
        return body.room(left) if left <= body.waiting else None

    def placed(self, size: int) -> None:
        """So many bytes came into that place."""
        number, _ = self._reader.part
        self._reader.passed(size)
        channel: Any = self.channels[number]
        channel.placed(size)

    def _greet(self, data: bytes) -> bytes:
        """The first eight bytes of the broker; what comes behind them."""
        whole = self._greeting + data
        self._greeting, rest = whole[: len(MAGIC)], whole[len(MAGIC) :]
        if not MAGIC.startswith(self._greeting):
            if self._greeting[:7] == MAGIC[:7]:
                text = f"the broker speaks version {self._greeting[7]} of the native protocol"
            else:
                text = f"this is not the native protocol: it begins with {whole[:8]!r}"
            raise exceptions.FrameInvalid(f"{text}, not version {MAGIC[7]}")
        return rest

    def _hello(self, said: dict[str, Any]) -> None:
        """The broker has said what it is: log in."""
        self.server_properties = said
        mechanism, response = self._login
        check_offered(mechanism, said["mechanisms"])
        self.channel_max = said["channel_max"]
        wanted = self.address.heartbeat
        beat = said["heartbeat"] if wanted is None else wanted
        fields = {
            "mechanism": mechanism,
            "response": response,
            "vhost": self.address.virtual_host,
            "frame_max": FRAME_MAX,
            "heartbeat": ceil(beat),
            "credit": self._credit,
            "properties": client_properties(self.address),
        }
        self.put(frame([LOGIN, 0, fields]))

    def _open(self, said: dict[str, Any]) -> None:
        """The virtual host is open."""
        self.frame_max = said["frame_max"]
        self.heartbeat = said["heartbeat"]
        self._reader.limit = max(2 * self.frame_max, self.frame_max + SLACK)
        self.opened.succeed(self)
