"""Reads and encodes the frames of STOMP 1.0, 1.1 and 1.2.

As on RabbitMQ, every version accepts CRLF and uses the escapes of 1.2, also in `CONNECT`. Header
bytes that are not UTF-8 are represented by surrogates.

Source: STOMP 1.2, "STOMP Frames" and "Augmented BNF".
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from ..errors import FrameInvalid
from .fields import short

type Headers = dict[str, str]
MAX_HEAD_SIZE = 64 << 10
"""Maximum size in bytes of a frame's command and headers."""
MAX_HEADERS = 1000
END = b"\0\n"
"""The end of a frame. RabbitMQ adds the newline, which counts as a heartbeat."""

_find_start = re.compile(rb"[^\0\r\n]").search
_find_blank_line = re.compile(rb"\n\r?\n").search
_ESCAPE = re.compile(r"\\.?", re.DOTALL)
_UNESCAPED = {"\\\\": "\\", "\\c": ":", "\\n": "\n", "\\r": "\r"}


class STOMPError(FrameInvalid):
    """An error for an `ERROR` frame. `summary` is its `message` header, and the text its body."""

    def __init__(self, summary: str, detail: str, *, is_fatal: bool = False) -> None:
        super().__init__(detail)
        self.summary = summary
        self.is_fatal = is_fatal
        """Whether the connection closes. RabbitMQ keeps it open after most errors."""

    @property
    def _protocol_name(self) -> str:
        return self.summary


class FrameTooLarge(STOMPError):
    """A frame exceeds the size limit. It has at least `size` bytes of body."""

    def __init__(self, command: str, headers: Headers, size: int, limit: int) -> None:
        detail = f"The frame exceeds the limit of {limit} bytes (stomp.max_frame_size)"
        super().__init__("Frame too large", detail, is_fatal=True)
        self.command, self.headers, self.size = command, headers, size


def _malformed(detail: str) -> STOMPError:
    return STOMPError("Malformed frame", detail, is_fatal=True)


def skip_heartbeats(data: bytes, at: int) -> int:
    """Return the offset of the next frame at or after `at`, or else the length of `data`."""
    found = _find_start(data, at)
    return len(data) if found is None else found.start()


def read_head(data: bytes, at: int) -> tuple[str, Headers, int] | None:
    """Return the command, the headers and the body's offset of the frame at `at`.

    Returns `None` if the headers are incomplete. Raises `STOMPError`, which never quotes a value,
    because that may be a password.
    """
    found = _find_blank_line(data, at, at + MAX_HEAD_SIZE)
    head = data[at : at + MAX_HEAD_SIZE if found is None else found.start()]
    if 0 in head:
        raise _malformed("The frame ends before the empty line that must follow its headers")
    if found is None:
        if len(head) < MAX_HEAD_SIZE:
            return None
        raise _malformed(f"The headers exceed the limit of {MAX_HEAD_SIZE} bytes")
    command, headers = _parse_head(head.decode(errors="surrogateescape"))
    return command, headers, found.end()


def _parse_head(text: str) -> tuple[str, Headers]:
    if "\r" in text:
        text = text.replace("\r\n", "\n").removesuffix("\r")
        if "\r" in text:
            raise _malformed("A carriage return in a header must be written as \\r")
    command, *lines = text.split("\n")
    if command.endswith(" HTTP/1.1"):
        raise _malformed("This port is for STOMP over TCP; a WebSocket needs the Web STOMP port")
    if len(lines) > MAX_HEADERS:
        raise _malformed(f"The frame exceeds the limit of {MAX_HEADERS} headers")
    headers: Headers = {}
    has_escapes = "\\" in text
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon:
            raise _malformed("A header has no colon")
        if has_escapes:
            name, value = _ESCAPE.sub(_unescape, name), _ESCAPE.sub(_unescape, value)
        if name not in headers:
            headers[name] = value
    return command, headers


def _unescape(match: re.Match[str]) -> str:
    if match[0] not in _UNESCAPED:
        raise _malformed("A header has an invalid escape; write a backslash as \\\\")
    return _UNESCAPED[match[0]]


def find_end(
    data: bytes, command: str, headers: Headers, body_at: int, last: int, limit: int
) -> int:
    """Return the offset of a frame's final NUL, which may lie beyond `data`, or -1 if unknown.

    The frame may reach the offset `last`, which follows from the size `limit`. Raises `STOMPError`.
    """
    length = headers.get("content-length") if command == "SEND" else None
    if length is None:
        end = data.find(0, body_at, last + 1)
        if end < 0 and len(data) > last:
            raise FrameTooLarge(command, headers, len(data) - body_at, limit)
        return end
    digits = length.strip(" ")
    if not (digits.isascii() and digits.isdigit() and len(digits) < 20):
        raise _malformed(f"The content-length {short.repr(length)} is not a number of bytes")
    end = body_at + int(digits)
    if end > last:
        raise FrameTooLarge(command, headers, end - body_at, limit)
    if end < len(data) and data[end]:
        raise _malformed(
            f"The body does not end after its content-length of {digits}, which must count bytes"
        )
    return end


def escape(text: str) -> str:
    """Escape a header's name or value."""
    return text.replace("\\", "\\\\").replace(":", "\\c").replace("\n", "\\n").replace("\r", "\\r")


def header_lines(headers: Sequence[tuple[str, str]]) -> str:
    """Return the lines for headers. One with a NUL is omitted, because it would end the frame."""
    text = "".join([f"{name}:{value}\n" for name, value in headers])
    is_plain = text.count(":") == len(headers) == text.count("\n")
    if is_plain and not ("\\" in text or "\r" in text or "\0" in text):
        return text
    lines = (f"{escape(name)}:{escape(value)}\n" for name, value in headers)
    return "".join(line for line in lines if "\0" not in line)


def encode_text(text: str) -> bytes:
    """Encode text in which surrogates stand for bytes that are not UTF-8."""
    try:
        return text.encode(errors="surrogateescape")
    except UnicodeEncodeError:  # only an in-process publisher can produce other surrogates
        return text.encode(errors="replace")


def join_frame(head: str, body: bytes) -> bytes:
    """Encode a frame from its body, and the lines with its command and headers."""
    head = f"{head}content-length:{len(body)}\n\n" if body else f"{head}\n"
    return b"".join((encode_text(head), body, END))


def frame(command: str, headers: Sequence[tuple[str, str]], body: bytes = b"") -> bytes:
    """Encode a frame."""
    return join_frame(f"{command}\n{header_lines(headers)}", body)
