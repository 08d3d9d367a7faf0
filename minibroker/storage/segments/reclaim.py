"""Which segments are worth rewriting, and rewriting them: what is still needed into one file.

It is given the positions that are needed. It writes into a temporary file only, so that it can be
given up at any point.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing

from . import record
from .filesystem import TEMPORARY
from .log import Log
from .segment import HEADER_SIZE, Index, Segment, encode_header

SLICE = 1 << 20
"""Bytes that one step of rewriting copies, about."""
TOGETHER = 64
"""Records that are read at one time."""
MOST = 1 << 31
"""Bytes of segments that are rewritten into one: an index has 32 bits for an offset."""
SMALL = 8
"""A sparse segment under an eighth of the usual size is worth being merged with others."""


def worth_rewriting(log: Log, before: int, most: int | None = None) -> list[Segment]:
    """Neighbouring segments that end at or below a position, to be rewritten into one.

    Of each of them, or of one of them and some small ones beside it, less than half is needed.
    `most` is how many bytes there is room for. An empty list: nothing is to gain. O(segments).
    """
    size = log.segment_size if most is None else min(most, log.segment_size)
    best: list[Segment] = []
    run: list[Segment] = []
    for segment in log.segments[:-1]:
        together = [*run, segment]
        # By weight they may seem small: of a record with many places each one weighs little.
        fits = (
            sum(each.weight for each in together) <= size
            and sum(each.size for each in together) <= MOST
        )
        if segment.end <= before and (_is_sparse(segment) or _is_small(log, segment)):
            alone = [segment] if most is None or segment.weight <= most else []
            run = together if fits else alone
            if (any(map(_is_sparse, run)) or len(run) >= SMALL) and len(run) > len(best):
                best = run
        else:
            run = []
    return best


def _is_sparse(segment: Segment) -> bool:
    basis = segment.size if segment.index is None else segment.basis
    return 2 * segment.weight < basis


def _is_small(log: Log, segment: Segment) -> bool:
    return segment.index is not None and segment.size * SMALL < log.segment_size


class Rewrite:
    """Neighbouring segments on their way into one sparse segment.

    `positions` are those of the records that are needed, in ascending order. Iterating copies them
    a slice at a time, and yields the bytes copied; everything raises LogDamaged and OSError.
    """

    def __init__(self, log: Log, old: list[Segment], positions: list[int]) -> None:
        self.old = old
        self.new = Segment(old[0].base, old[-1].end, HEADER_SIZE, Index())
        self.new.basis = sum(segment.weight for segment in old)
        self.file_name = self.new.name + TEMPORARY
        self._log = log
        self._positions = positions

    def __iter__(self) -> Generator[int, None, None]:
        index = self.new.index
        assert index is not None
        files, identity = self._log.files, self._log.identity
        # Another log on the same files: others read through that of the broker meanwhile.
        old = Log(files, identity, self.old, self.new.end)
        with closing(files.create(self.file_name)) as file, closing(old):
            file.write(0, encode_header(self.new, identity))
            for records in slices(old, self._positions):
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


def slices(log: Log, positions: list[int]) -> Iterator[dict[int, tuple[int, bytes]]]:
    """Kind and payload of the records at ascending positions, about `SLICE` bytes at a time."""
    taken: dict[int, tuple[int, bytes]] = {}
    size = 0
    for first in range(0, len(positions), TOGETHER):
        some = positions[first : first + TOGETHER]
        records = log.read(some)
        taken.update(zip(some, records, strict=True))
        size += sum(len(payload) for _, payload in records)
        if size >= SLICE:
            yield taken
            taken, size = {}, 0
    if taken:
        yield taken
