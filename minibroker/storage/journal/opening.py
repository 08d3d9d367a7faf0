"""Opens a data directory: reads the newest checkpoint and replays the log after it.

The caller must hold the directory lock.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...errors import LogCorrupt
from ..segments.filesystem import FileSystem
from ..segments.log import SEGMENT_SIZE, Log
from ..segments.recovery import Recovery
from . import checkpoint
from .messages import DECODE_ERRORS
from .state import State, apply, replay

MAX_VERIFIED_BYTES = 64 << 20
"""The directory size, in bytes, up to which opening verifies every file.

A larger log is verified only as it is read, and by `minibroker log check`.
"""


@dataclass(slots=True)
class OpenedLog:
    """An opened log and the state recovered from it."""

    log: Log
    state: State
    checkpoint: int
    """The position of the newest checkpoint, or 0 if there is none."""
    checkpoint_size: int
    """The size of that checkpoint, in bytes."""
    records: int
    """The number of log records that were replayed."""
    torn: tuple[str, int] | None
    """The file and offset of a torn write that was truncated, if any."""


def open_storage(
    files: FileSystem,
    identity: bytes,
    segment_size: int = SEGMENT_SIZE,
    *,
    writable: bool = True,
) -> OpenedLog:
    """Open the log in a data directory and recover its state.

    If the log is rejected, no file has been changed.

    Args:
        files: The data directory.
        identity: 16 unique bytes, used if the log is new.
        segment_size: The size in bytes at which a new segment is started.
        writable: Prepare the directory for writing. If false, no file is changed.

    Raises:
        LogCorrupt: The log is corrupt. The error gives the file and offset.
        LogVersionUnknown: The log has a newer format.
        OSError: A file cannot be read or written.
    """
    state, records, where = State(), 0, ("log", 0)
    names = checkpoint.find(files)
    newest = checkpoint.read(files, names[0]) if names else None
    since = 0 if newest is None else newest.position
    try:
        if newest is not None:
            # A checkpoint lists every virtual host, including the default one.
            state.vhosts.clear()
            for offset, kind, payload in newest.records():
                where = newest.name, offset
                apply(state, kind, payload)
        recovery = Recovery(files, since, None if newest is None else newest.identity)
        for position, data in recovery.frames():
            where = "log", position
            records += replay(state, position, data)
    except DECODE_ERRORS as error:
        raise LogCorrupt(f"a record is invalid: {error}", *where) from error
    if sum(files.list().values()) <= MAX_VERIFIED_BYTES:
        recovery.verify()
    recovery.obsolete_files += names[1:]
    log = (recovery.finish if writable else recovery.log)(identity, segment_size)
    size = 0 if newest is None else len(newest.data)
    return OpenedLog(log, state, since, size, records, recovery.torn)
