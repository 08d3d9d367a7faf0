"""The common cases of the Redis protocol. redis-py's general code would dominate a publish."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

Command = Sequence[Any]
"""A command's name and arguments: bytes, strings or numbers."""
CHUNK_SIZE = 256 * 1024
"""The size of the writes for a large value. The socket timeout applies to each write."""
_HEADERS = [b"$%d" % size for size in range(256)]


def pack(commands: Sequence[Command]) -> list[bytes | memoryview]:
    """Encode commands as the chunks to write to a socket. Large values are not copied."""
    chunks: list[bytes | memoryview] = []
    lines: list[Any] = []
    for command in commands:
        lines.append(b"*%d" % len(command))
        for argument in command:
            if type(argument) is str:
                value: Any = argument.encode()
            else:
                value = argument if type(argument) is bytes else _encoded(argument)
            size = len(value)
            lines.append(_HEADERS[size] if size < 256 else b"$%d" % size)
            if size < 16384:
                lines.append(value)
                continue
            view = memoryview(value)
            chunks.append(b"\r\n".join([*lines, b""]))
            chunks += [view[start : start + CHUNK_SIZE] for start in range(0, size, CHUNK_SIZE)]
            lines = [b""]
    lines.append(b"")
    chunks.append(b"\r\n".join(lines))
    return chunks


def _encoded(argument: Any) -> bytes | bytearray | memoryview:
    if isinstance(argument, (bytes, bytearray, memoryview)):
        return argument
    return argument.encode() if isinstance(argument, str) else str(argument).encode()


def parse_plain_replies(data: bytes, count: int) -> list[Any] | None:
    """Parse exactly `count` replies that consist of arrays, integers and single-line strings.

    Return `None` for any other data, such as an error or an incomplete reply.
    """
    if not data.endswith(b"\r\n"):
        return None
    lines = iter(data[:-2].split(b"\r\n"))
    try:
        replies = _parse_values(lines, count)
    except StopIteration, ValueError:
        return None
    return replies if next(lines, None) is None else None


def _parse_values(lines: Iterator[bytes], count: int) -> list[Any]:
    values: list[Any] = []
    for _ in range(count):
        line = next(lines)
        kind, rest = line[:1], line[1:]
        if kind == b"$" and len(value := next(lines)) == int(rest):
            values.append(value)
        elif kind == b"*" and rest != b"-1":
            values.append(_parse_values(lines, int(rest)))
        elif kind == b":":
            values.append(int(rest))
        elif kind == b"+":
            values.append(rest)
        else:
            raise ValueError(line)
    return values


def map_items(reply: Any) -> Iterable[tuple[Any, Any]]:
    """Return the keys and values of a map reply, which is a flat list before protocol version 3."""
    return reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=False)
