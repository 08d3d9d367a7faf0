"""The server's limit for one value.

Redis closes the connection when a value exceeds it. A publisher with `retry` would then send the
same message forever, so large messages are checked first.
"""

from __future__ import annotations

from operator import length_hint

from ..core.driver import MIB
from .commands import Command, map_items
from .master import Master

SETTINGS = ("proto-max-bulk-len", "client-query-buffer-limit")
FRAMING = 32 * 1024
"""The bytes of a read that may follow a value in the query buffer."""
ALWAYS_ACCEPTED = MIB - FRAMING
"""Neither setting can be lower than 1 MiB."""


class TooLargeError(Exception):
    """A message that was not sent, because the server would close the connection."""

    def __init__(self, size: int, limit: str) -> None:
        super().__init__(
            f"the message needs {size} bytes in Redis, which exceeds the server's {limit}: raise "
            "that setting, or publish a smaller message"
        )


def size_error(master: Master, command: Command) -> TooLargeError | None:
    """Return an error if the command has a value that is too large. Use it inside `Master.call`."""
    if max(map(length_hint, command)) <= ALWAYS_ACCEPTED // 4:  # UTF-8 needs up to four bytes
        return None
    size = max(length_hint(each.encode() if isinstance(each, str) else each) for each in command)
    if size <= ALWAYS_ACCEPTED:
        return None
    # Managed services forbid CONFIG, but `proto-max-bulk-len` also limits the offset of GETBIT.
    last_byte, *replies = master.pool.execute([
        ("GETBIT", f"{master.prefix}:version", (size - 1) * 8),
        *(("CONFIG", "GET", name) for name in SETTINGS),
    ])  # fmt: skip
    for name, needed, reply in zip(SETTINGS, (size, size + FRAMING), replies, strict=True):
        for _, limit in () if isinstance(reply, Exception) else map_items(reply):
            if limit.isdigit() and needed > int(limit):
                return TooLargeError(needed, f"{name} of {int(limit)} bytes")
    return TooLargeError(size, SETTINGS[0]) if "out of range" in str(last_byte) else None
