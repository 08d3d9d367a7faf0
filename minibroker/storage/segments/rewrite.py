"""Segment rewriting: selects mostly unused segments and copies their live records into one file.

The caller supplies the positions of the live records. Only a temporary file is written, so a
rewrite can be abandoned at any point.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing

from . import record
from .filesystem import TEMP_SUFFIX
from .log import Log
from .segment import HEADER_SIZE, Index, Segment, encode_header

SLICE_BYTES = 1 << 20
"""The approximate number of bytes copied by one rewrite step."""
RECORDS_PER_READ = 64
"""The number of records read at a time."""
MAX_MERGED_BYTES = 1 << 31
"""Maximum total size, in bytes, of segments merged into one. Index offsets have 32 bits."""
SMALL_DIVISOR = 8
"""A sparse segment below an eighth of the normal segment size is worth merging with
its neighbors.
"""
MAX_LIVE_SHARE = 7 / 8
"""A fuller segment is not worth rewriting, even to stay within a size limit."""


def select_for_rewrite(log: Log, before: int, max_bytes: int | None = None) -> list[Segment]:
    """Select a run of adjacent segments to rewrite into one, in O(segments).

    Each selected segment is either less than half live or a small sparse segment. A run needs at
    least one of the former, or many of the latter.

    Args:
        log: The log to compact.
        before: Only consider segments that end at or below this position.
        max_bytes: The disk space available for the new segment, if it is limited.

    Returns:
        The segments, or an empty list if no rewrite is worthwhile.
    """
    size = log.segment_size if max_bytes is None else min(max_bytes, log.segment_size)
    best: list[Segment] = []
    run: list[Segment] = []
    for segment in log.segments[:-1]:
        together = [*run, segment]
        # Live bytes can understate the size: each store counts only its share of a shared record.
        fits = (
            sum(each.live_bytes for each in together) <= size
            and sum(each.size for each in together) <= MAX_MERGED_BYTES
        )
        if segment.end <= before and (_is_mostly_unused(segment) or _is_small(log, segment)):
            alone = [segment] if max_bytes is None or segment.live_bytes <= max_bytes else []
            run = together if fits else alone
            if (any(map(_is_mostly_unused, run)) or len(run) >= SMALL_DIVISOR) and len(run) > len(
                best
            ):
                best = run
        else:
            run = []
    return best


def select_least_used(log: Log, before: int) -> list[Segment]:
    """Select the segment that is cheapest to shrink, even if most of it is live."""
    finished = (each for each in log.segments[:-1] if each.end <= before)
    best = min(finished, key=_live_share, default=None)
    return [best] if best is not None and _live_share(best) < MAX_LIVE_SHARE else []


def _live_share(segment: Segment) -> float:
    basis = segment.size if segment.index is None else segment.initial_live_bytes
    return segment.live_bytes / basis if basis else 1


def _is_mostly_unused(segment: Segment) -> bool:
    return 2 * _live_share(segment) < 1


def _is_small(log: Log, segment: Segment) -> bool:
    return segment.index is not None and segment.size * SMALL_DIVISOR < log.segment_size


class Rewrite:
    """A rewrite of adjacent segments into one sparse segment.

    `positions` lists the live records in ascending order. Iterating copies them one slice at a time
    and yields the size of each slice. It may raise `LogCorrupt` and `OSError`.
    """

    def __init__(self, log: Log, old: list[Segment], positions: list[int]) -> None:
        self.old = old
        self.new = Segment(old[0].base, old[-1].end, HEADER_SIZE, Index())
        self.new.initial_live_bytes = sum(segment.live_bytes for segment in old)
        self.file_name = self.new.name + TEMP_SUFFIX
        self._log = log
        self._positions = positions

    def __iter__(self) -> Generator[int]:
        index = self.new.index
        assert index is not None
        files, identity = self._log.files, self._log.identity
        # Use a separate `Log`, because other threads keep reading through the broker's.
        old = Log(files, identity, self.old, self.new.end)
        with closing(files.create(self.file_name)) as file, closing(old):
            file.write(0, encode_header(self.new, identity))
            for records in read_slices(old, self._positions):
                data = bytearray()
                for position, (kind, payload) in records.items():
                    index.positions.append(position)
                    index.offsets.append(self.new.size + len(data))
                    data += record.encode(kind, payload)
                file.write(self.new.size, bytes(data))
                self.new.size += len(data)
                yield len(data)
            encoded_index = index.encode()
            file.write(self.new.size, encoded_index)
            file.sync()
            self.new.size += len(encoded_index)


def read_slices(log: Log, positions: list[int]) -> Iterator[dict[int, tuple[int, bytes]]]:
    """Yield the kind and payload of the given records by position, about
    `SLICE_BYTES` at a time.
    """
    taken: dict[int, tuple[int, bytes]] = {}
    size = 0
    for first in range(0, len(positions), RECORDS_PER_READ):
        some = positions[first : first + RECORDS_PER_READ]
        records = log.read(some)
        taken.update(zip(some, records, strict=True))
        size += sum(len(payload) for _, payload in records)
        if size >= SLICE_BYTES:
            yield taken
            taken, size = {}, 0
    if taken:
        yield taken
