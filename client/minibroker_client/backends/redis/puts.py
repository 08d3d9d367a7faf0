"""Storing a batch of messages in one round trip."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import length_hint
from typing import Any

from ...remote.driver import MIB, JobOutput, Outgoing, Refused, TooLarge
from .commands import Command, map_items
from .errors import OUT_OF_MEMORY_REASON, is_full, is_unusable_key, moved_to
from .layouts import Layout
from .master import Master
from .scripts import EVEN_IF_FULL

MAX_TRANSACTION_SIZE = 256 * MIB
"""Larger batches are not atomic, because Redis can count a transaction against its query buffer."""
SETTINGS = ("proto-max-bulk-len", "client-query-buffer-limit")
FRAMING = 32 * 1024
"""The bytes of a read that may follow a value in the query buffer."""
ALWAYS_ACCEPTED = MIB - FRAMING
"""Neither setting can be lower than 1 MiB."""


class MessageWriter:
    """Stores the messages of one driver. Thread-safe."""

    def __init__(
        self, master: Master, layouts: Mapping[str, Layout], script: Callable[[str], Any]
    ) -> None:
        """Create the writer. `script` turns Lua source into a redis-py script."""
        self._master = master
        self._layouts = layouts
        self._script = script

    def store(
        self, batch: Sequence[Outgoing], probe: Sequence[Command], *xadd_options: str
    ) -> list[Any]:
        """Store messages and run `probe`, inside `Master.call`. Return each reply or error."""
        commands: list[Command] = []
        loads: set[Command] = set()
        rejected: list[tuple[int, TooLargeError]] = []
        total = 0
        for index, outgoing in enumerate(batch):
            command = self._command(outgoing, xadd_options, loads)
            if error := size_error(self._master, command):
                rejected.append((index, error))
            else:
                commands.append(command)
                total += len(outgoing.message.body)
        if len(commands) == 1:
            replies = self._store_one([*commands, *probe], loads)
        elif commands and total <= MAX_TRANSACTION_SIZE:
            replies = self._store_atomically([*commands, *probe], loads)
        else:
            replies = self._write([*commands, *probe], loads)
        for index, error in rejected:
            replies.insert(index, error)
        for index, outgoing in enumerate(batch):
            if type(outgoing) is JobOutput and is_full(replies[index]):
                (replies[index],) = self._master.write([self._forced(outgoing, xadd_options)])
        return replies

    def _forced(self, outgoing: Outgoing, xadd_options: Sequence[str]) -> Command:
        """Return a command that stores a message even if the server is full."""
        loads: set[Command] = set()
        name, key, *arguments = self._command(outgoing, xadd_options, loads)
        if loads:
            return "EVAL", EVEN_IF_FULL + loads.pop()[-1], *arguments
        source = f"{EVEN_IF_FULL}return redis.call('{name}', KEYS[1], unpack(ARGV))"
        return "EVAL", source, 1, key, *arguments

    def _command(
        self, outgoing: Outgoing, xadd_options: Sequence[str], loads: set[Command]
    ) -> Command:
        """Return the command that stores a message, and add any script that it runs to `loads`."""
        layout = self._layouts[outgoing.queue]
        step, command = layout.put(outgoing)
        if step is not None:
            script = self._script(layout.scripts[step])
            loads.add(("SCRIPT", "LOAD", script.script))
            command[:0] = "EVALSHA", script.sha, len(layout.keys), *layout.keys
        elif command[0] == "XADD":
            command[2:2] = xadd_options
        return command

    def _store_one(self, commands: list[Command], loads: set[Command]) -> list[Any]:
        replies = self._master.write(commands)
        if loads and isinstance(replies[0], self._master.redis.exceptions.NoScriptError):
            replies = self._write(commands, loads)
        if isinstance(replies[0], Exception) and moved_to(replies[0]):
            raise replies[0]
        return replies

    def _store_atomically(self, commands: list[Command], loads: set[Command]) -> list[Any]:
        *queued, result = self._write([("MULTI",), *commands, ("EXEC",)], loads)
        if isinstance(result, list):
            return result
        if isinstance(queued[0], Exception):  # MULTI is forbidden, so each command ran at once
            return queued[1:]
        error = next((each for each in queued if isinstance(each, Exception)), result)
        if is_full(error):
            return [error] * len(commands)
        if not is_unusable_key(error):
            raise error
        return self._write(commands, loads)  # one forbidden queue must not block the others

    def _write(self, commands: list[Command], loads: set[Command]) -> list[Any]:
        return self._master.write([*loads, *commands])[len(loads) :]

    def refusal(self, index: int, error: Exception) -> Refused:
        """Describe why a message was rejected. Raises `DriverError` if the server has failed."""
        if isinstance(error, TooLargeError):
            return TooLarge(index, str(error))
        if is_full(error):
            return Refused(index, OUT_OF_MEMORY_REASON, full=True)
        if is_unusable_key(error):
            return Refused(index, f"Redis rejected the message: {error}")
        raise self._master.failure(error) from error


class TooLargeError(Exception):
    """A message that was not sent, because the server would close the connection."""

    def __init__(self, size: int, limit: str) -> None:
        super().__init__(
            f"the message needs {size} bytes in Redis, which exceeds the server's {limit}: raise "
            "that setting, or publish a smaller message"
        )


def size_error(master: Master, command: Command) -> TooLargeError | None:
    """Return an error if the command has a value that is too large. Use it inside `Master.call`.

    Redis closes the connection when a value exceeds it. A publisher with `retry` would then send
    the same message forever, so large messages are checked first.
    """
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
