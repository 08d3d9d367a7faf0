"""Decodes both directions of one connection into methods with content, and then into events.

Login credentials are never decoded and never appear in an error.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Callable, Iterator
from functools import partial
from typing import Literal

from ..errors import AMQPError, FrameInvalid
from ..wire.amqp import decode_method, decode_table, spec
from ..wire.amqp.constants import HEADER, PROTOCOL_HEADER
from ..wire.amqp.reading import UNLIMITED, Command, CommandAssembler, FrameReader, MalformedFrame
from ..wire.amqp.spec import MethodRecord, method_name
from .channel import ChannelRecorder, closed_event
from .events import (
    MAX_BODY_SIZE,
    Blocked,
    Closed,
    Event,
    NotRecorded,
    Opened,
    Origin,
    Sender,
    Unblocked,
)

SECRET_METHODS = {
    (10, 21): spec.ConnectionSecureOk(),
    (10, 70): spec.ConnectionUpdateSecret(),
}
"""Methods that contain only a secret, and the empty records that replace them."""
START_OK = (10, 11)
INITIAL_FRAME_MAX = 1 << 20
"""The maximum frame size in bytes until `frame_max` has been negotiated."""
MAX_BYTES_BEFORE_LOGIN = 128 << 10
"""The number of a client's bytes that are decoded before the broker has opened its connection.

It keeps a client without credentials from filling the trace.
"""
type Bodies = Literal["all", "published", "none"]
"""Which bodies to keep: all (including deliveries and returns), only published ones, or none."""
logger = logging.getLogger("minibroker.recording")
_read_ids = struct.Struct(">HH").unpack_from


class Unreadable(Exception):
    """The data is not valid AMQP 0-9-1. The error message never quotes the data."""


class Stream:
    """A decoder for one direction of a connection. Not thread-safe."""

    def __init__(self, *, from_client: bool, keep_bodies: bool = True) -> None:
        """Create a decoder. A client's stream starts with the protocol header.

        With `keep_bodies=False`, only the size of each body is recorded.
        """
        self._keep_bodies = keep_bodies
        self._greeting = b"" if from_client else PROTOCOL_HEADER
        self._contents = CommandAssembler(_decode_without_secrets, keep_bodies=keep_bodies)
        self._reader = FrameReader(self._on_frame, limit=INITIAL_FRAME_MAX)
        self._commands: list[Command] = []

    def set_frame_max(self, frame_max: int) -> None:
        """Set the negotiated maximum frame size in bytes; 0 means unlimited."""
        self._reader.limit = frame_max or UNLIMITED

    def feed(self, data: bytes) -> Iterator[Command]:
        """Decode more data and yield the complete commands.

        Exhaust the iterator before the next call.

        Raises:
            Unreadable: The data is invalid. Earlier commands are yielded first, and the stream is
                unusable afterward.
        """
        missing = len(PROTOCOL_HEADER) - len(self._greeting)
        if missing:
            self._greeting += data[:missing]
            if not PROTOCOL_HEADER.startswith(self._greeting):
                raise Unreadable("the client does not speak AMQP 0-9-1")
        failure = None
        try:
            self._reader.read(data[missing:])
        except MalformedFrame as error:
            failure = error.description
        except AMQPError as error:
            failure = str(error)
        commands, self._commands = self._commands, []
        yield from commands
        if failure is not None:
            raise Unreadable(failure)

    def _on_frame(self, kind: int, channel: int, payload: bytes) -> None:
        command = self._contents.take(kind, channel, payload)
        if command is None:
            if kind == HEADER and self._keep_bodies:
                _check_body_size(self._contents.waiting[channel].command.size)
            return
        try:
            _ = command.properties
        except AMQPError as error:
            raise _unreadable(f"properties on channel {channel}", error) from None
        self._commands.append(command)


def _check_body_size(size: int) -> None:
    if size > MAX_BODY_SIZE:
        raise FrameInvalid(f"a body of {size} bytes exceeds the limit of {MAX_BODY_SIZE}")


def _decode_without_secrets(payload: bytes) -> MethodRecord:
    ids = _read_ids(payload)
    if ids in SECRET_METHODS:
        return SECRET_METHODS[ids]
    try:
        if ids == START_OK:
            return spec.ConnectionStartOk(decode_table(payload, 4)[0])
        return decode_method(payload)
    except AMQPError as error:
        raise _unreadable(method_name(*ids), error) from None


def _unreadable(subject: str, error: AMQPError) -> AMQPError:
    return FrameInvalid(f"{subject}: {type(error).__name__}")  # its message may quote the data


class ConnectionRecorder:
    """A recorder that converts the bytes of one connection to events. Not thread-safe."""

    def __init__(
        self,
        number: int,
        emit: Callable[[Event], object],
        now: Callable[[], float],
        bodies: Bodies = "all",
    ) -> None:
        """Create a recorder. `now` returns the milliseconds since the recording began."""
        self.number = number
        self.vhost = ""
        self._emit = emit
        self._now = now
        self._streams: dict[Sender, Stream] = {
            "client": Stream(from_client=True, keep_bodies=bodies != "none"),
            "server": Stream(from_client=False, keep_bodies=bodies == "all"),
        }
        self._channels: dict[int, ChannelRecorder] = {}
        self._client = ""
        self._recording = True
        self._closed = False
        self._opened = False
        """Whether the broker has accepted the login and opened the virtual host."""
        self._bytes_before_login = 0
        self._early: list[Callable[[], None]] = []
        """The handlers of what a client sent without waiting for `connection.open-ok`. They run
        only if the login succeeds, so that a stranger cannot add messages to a recording.
        """

    def received(self, sender: Sender, data: bytes) -> None:
        """Decode received bytes and emit their events. The listener's exceptions propagate.

        Invalid data emits `NotRecorded` and ends the recording of this connection.
        """
        if not self._recording:
            return
        try:
            if sender == "client" and not self._opened:
                self._count_before_login(len(data))
            for command in self._streams[sender].feed(data):
                if self._recording:
                    self._handle(sender, command)
        except Unreadable as error:
            self.stop()
            logger.warning("connection %d: recording stopped: %s", self.number, error)
            self._emit(NotRecorded(*self._origin(0, sender), str(error)))

    def _count_before_login(self, size: int) -> None:
        self._bytes_before_login += size
        if self._bytes_before_login > MAX_BYTES_BEFORE_LOGIN:
            raise Unreadable(
                f"the client sent over {MAX_BYTES_BEFORE_LOGIN} bytes before its login"
            )

    def stop(self) -> None:
        """Stop recording this connection; not even its close is recorded."""
        self._recording = False
        self._channels.clear()
        self._streams.clear()
        self._early.clear()

    def ended(self, sender: Sender, text: str) -> None:
        """Record that one side's socket closed, unless a close has already been recorded."""
        if self._closed or not self._recording:
            return
        if sender == "client" and self._early:
            self._early.append(partial(self.ended, sender, text))
            return
        self.stop()
        self._emit(Closed(*self._origin(0, sender), 0, text))

    def _origin(self, channel: int, sender: Sender) -> Origin:
        return self.number, channel, sender, self._now(), self.vhost

    def _handle(self, sender: Sender, command: Command) -> None:
        if sender == "client" and not self._opened and (command.channel or self._early):
            self._early.append(partial(self._handle, sender, command))
        elif command.channel:
            self._channel_method(sender, command)
        elif isinstance(command.method, spec.ConnectionClose):
            if not self._closed:
                self._closed = True
                self._emit(closed_event(self._origin(0, sender), command.method))
        elif sender == "server":
            self._server_method(command.method)
        elif not self._opened:
            self._handshake_method(command.method)

    def _channel_method(self, sender: Sender, command: Command) -> None:
        channel = self._channels.get(command.channel)
        if channel is None:
            if sender == "server" or self._closed:
                return
            origin = partial(self._origin, command.channel)
            channel = self._channels[command.channel] = ChannelRecorder(origin, self._emit)
        channel.handle(sender, command)
        if channel.closed:
            del self._channels[command.channel]

    def _handshake_method(self, method: MethodRecord) -> None:
        if isinstance(method, spec.ConnectionStartOk):
            self._client = _client_name(method)
        elif isinstance(method, spec.ConnectionTuneOk):
            for stream in self._streams.values():
                stream.set_frame_max(method.frame_max)
        elif isinstance(method, spec.ConnectionOpen):
            self.vhost = method.virtual_host

    def _server_method(self, method: MethodRecord) -> None:
        if isinstance(method, spec.ConnectionOpenOk):
            self._opened = True
            self._emit(Opened(*self._origin(0, "client"), self._client))
            early, self._early = self._early, []
            for handle in early:
                handle()
        elif isinstance(method, spec.ConnectionBlocked):
            self._emit(Blocked(*self._origin(0, "server"), method.reason))
        elif isinstance(method, spec.ConnectionUnblocked):
            self._emit(Unblocked(*self._origin(0, "server")))


def _client_name(method: spec.ConnectionStartOk) -> str:
    """Return the client's `connection_name`, or else its product name."""
    for name in ("connection_name", "product"):
        value = method.client_properties.get(name)
        if isinstance(value, str) and value:
            return value
    return ""
