"""Helpers that create, reopen and read small logs."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING

from faulty import FaultyFiles
from minibroker.storage.segments import record
from minibroker.storage.segments.log import FRAME_HEADER, Log
from minibroker.storage.segments.recovery import Recovery

from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Sequence

    from minibroker.storage.segments.filesystem import FileSystem

__all__ = [
    "IDENTITY",
    "SEGMENT",
    "Opened",
    "body",
    "create",
    "fill",
    "open_log",
    "read_all",
    "records_of",
]

IDENTITY = bytes(range(16))
SEGMENT = 1024
"""The segment size in bytes, small enough that a few frames fill a segment."""


@dataclass(slots=True)
class Opened:
    """An opened log and the results of its recovery."""

    log: Log
    torn: tuple[str, int] | None
    superfluous: list[str]
    found: list[tuple[int, int, bytes]] = field(default_factory=list)
    """Position, kind and payload of the records from `since` on."""

    @property
    def payloads(self) -> list[bytes]:
        return [payload for _, _, payload in self.found]


def records_of(position: int, records: bytes) -> list[tuple[int, int, bytes]]:
    """Return the position, kind and payload of each record in a frame."""
    return [(position + offset, kind, payload) for offset, kind, payload in record.scan(records)]


def open_log(files: FileSystem, since: int = 0, segment_size: int = SEGMENT) -> Opened:
    """Open a log the way a broker does."""
    recovery = Recovery(files, since)
    found: list[tuple[int, int, bytes]] = []
    for position, records in recovery.frames():
        found += records_of(position, records)
    recovery.verify()
    log = recovery.finish(IDENTITY, segment_size)
    check_invariants(log)
    return Opened(log, recovery.torn, recovery.obsolete_files, found)


def create(segment_size: int = SEGMENT) -> tuple[FaultyFiles, Log]:
    """Create an empty log on a simulated disk."""
    files = FaultyFiles()
    return files, open_log(files, segment_size=segment_size).log


def body(number: int, size: int = 100) -> bytes:
    """Return a body that starts with `number`, so that reordering and gaps are visible."""
    return number.to_bytes(4, "big") + Random(number).randbytes(size)


def read_all(log: Log, positions: Sequence[int]) -> list[bytes]:
    """Return the payloads of the records at `positions`."""
    return [payload for _, payload in log.read(positions)]


def fill(log: Log, *sizes: int) -> list[int]:
    """Append a one-record frame for each size, and return the record positions."""
    positions: list[int] = []
    for number, size in enumerate(sizes):
        positions.append(log.end + FRAME_HEADER)
        log.append([record.encode(1, body(number, size))])
    return positions
