"""Encoding of commands in the Redis protocol, with less work per argument than redis-py's."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

Command = Sequence[Any]
"""A command's name and arguments: bytes, strings or numbers."""
CHUNK_SIZE = 256 * 1024
"""The size of the writes for a large value. The socket timeout applies to each write."""


def pack(commands: Sequence[Command]) -> list[bytes | memoryview]:
    """Encode commands as the chunks to write to a socket. Large values are not copied."""
    chunks: list[bytes | memoryview] = []
    parts: list[bytes] = []
    for command in commands:
        parts.append(b"*%d\r\n" % len(command))
        for argument in command:
            value = _encoded(argument) if type(argument) is not str else argument.encode()
            size = len(value)
            if size < 8192:
                parts.append(b"$%d\r\n%b\r\n" % (size, value))
                continue
            view = memoryview(value)
            chunks.append(b"%b$%d\r\n" % (b"".join(parts), size))
            chunks += [view[start : start + CHUNK_SIZE] for start in range(0, size, CHUNK_SIZE)]
            parts = [b"\r\n"]
    chunks.append(b"".join(parts))
    return chunks


def _encoded(argument: Any) -> bytes | bytearray | memoryview:
    if isinstance(argument, (bytes, bytearray, memoryview)):
        return argument
    return argument.encode() if isinstance(argument, str) else str(argument).encode()


def map_items(reply: Any) -> Iterable[tuple[Any, Any]]:
    """Return the keys and values of a map reply, which is a flat list before protocol version 3."""
    return reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=False)
