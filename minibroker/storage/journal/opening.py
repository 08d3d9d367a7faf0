"""A directory with a broker's log and checkpoints: opening it, and what is in it.

Whoever calls owns the directory.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...errors import LogDamaged
from ..segments.filesystem import FileSystem
from ..segments.log import SEGMENT_SIZE, Log
from ..segments.recovery import Recovery
from . import checkpoint
from .messages import NONSENSE
from .state import State, apply, replay

VERIFIED = 64 << 20
"""Bytes up to which opening reads everything to see whether it is whole; a larger log is looked at
where it is read, and by `minibroker log check`."""


@dataclass(slots=True)
class OpenedLog:
    """What was found in a directory."""

    log: Log
    state: State
    checkpoint: int
    """The position of the newest checkpoint; 0 without one."""
    checkpoint_size: int
    """Bytes of it."""
    records: int
    """How many records were replayed."""
    torn: tuple[str, int] | None
    """File and offset of a write that was never finished, and was cut off."""


def open_storage(
    files: FileSystem,
    identity: bytes,
    segment_size: int = SEGMENT_SIZE,
    *,
    to_write: bool = True,
) -> OpenedLog:
    """Read a directory and get it ready to be written to, or leave it as it is.

    `identity` is for a new log: 16 bytes that no other log has. Raises LogDamaged, naming file and
    offset, LogVersionUnknown and OSError; then nothing was changed.
    """
    state, records, where = State(), 0, ("log", 0)
    names = checkpoint.find(files)
    newest = checkpoint.read(files, names[0]) if names else None
    since = 0 if newest is None else newest.position
    try:
        if newest is not None:
            state.vhosts.clear()  # it names them all
            for offset, kind, payload in newest.records():
                where = newest.name, offset
                apply(state, kind, payload)
        recovery = Recovery(files, since, None if newest is None else newest.identity)
        for position, data in recovery.frames():
            where = "log", position
            records += replay(state, position, data)
    except NONSENSE as error:
        raise LogDamaged(f"a record makes no sense: {error}", *where) from error
    if sum(files.list().values()) <= VERIFIED:
        recovery.verify()
    recovery.superfluous += names[1:]
    log = (recovery.finish if to_write else recovery.log)(identity, segment_size)
    size = 0 if newest is None else len(newest.data)
    return OpenedLog(log, state, since, size, records, recovery.torn)
