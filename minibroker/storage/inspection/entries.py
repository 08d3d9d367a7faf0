"""Lists the entries that remain in a queue store after replay, and verifies their messages.

Messages are read by position, in the same way that a broker loads them.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

from ...errors import LogCorrupt
from ...model.queues.paged import Page
from ..journal import kinds
from ..journal.messages import DECODE_ERRORS, decode, find_store_ref, store_refs
from ..journal.state import Level, State, StoreState
from ..segments.filesystem import FileSystem
from ..segments.log import Log
from ..segments.segment import HEADER_SIZE, Index, Segment
from .scanner import Problem, Record, scan_records


class StoredEntry(NamedTuple):
    """An entry of a queue store, with details from its message record."""

    level: int
    """The priority, if the store keeps priorities separate."""
    seq: int
    position: int
    is_requeued: bool
    """Whether the entry was requeued in a quorum queue."""
    share: int = 0
    """This entry's share of the record size, in bytes. Several stores can share one record."""
    size: int = 0
    """The body size, in bytes."""
    time: int = 0
    """The time field of the entry's store reference: see `messages.STORE_REF`."""
    problem: Problem | None = None
    """The reason why the message cannot be read, or `None` if it can."""


def stored_entries(state: State, number: int, log: Log) -> Iterator[StoredEntry]:
    """Yield the unsettled entries of the store with ID `number`, each verified against the log.

    Raises:
        OSError: A segment cannot be read.
    """
    renumbers = number in state.queues and state.queues[number].kind == "quorum"
    for entry in _unsettled(state.stores[number]):
        try:
            ((kind, payload),) = log.read([entry.position])
        except LogCorrupt as error:
            yield entry._replace(problem=Problem.from_error(error))
        else:
            yield _verify_entry(entry, (kind, payload), number, log, renumbers)


def all_entries(store: StoreState) -> Iterator[StoredEntry]:
    """Yield all entries of a store, including settled ones."""
    for priority, level in store.levels.items():
        pieces: list[Page | Level] = [*level.pages, level]
        for piece in pieces:
            for seq, position in zip(piece.seqs, piece.positions, strict=True):
                yield StoredEntry(priority, seq, position, is_requeued=False)
    for page in store.delayed_pages:
        for seq, position in zip(page.seqs, page.positions, strict=True):
            yield StoredEntry(0, seq, position, is_requeued=False)
    for seq, row in store.requeued.items():
        yield StoredEntry(0, seq, row.position, is_requeued=True)


def _unsettled(store: StoreState) -> Iterator[StoredEntry]:
    for entry in all_entries(store):
        if entry.is_requeued or (entry.seq not in store.settled and entry.seq >= store.first):
            yield entry


def _verify_entry(
    entry: StoredEntry, read: tuple[int, bytes], number: int, log: Log, renumbers: bool
) -> StoredEntry:
    """Return the entry with the details from its record, or with a `problem` if the record is
    wrong.

    If `renumbers` is true, the entry may have a higher sequence number than its record: quorum
    queues renumber requeued entries, with or without a requeue row.
    """
    kind, payload = read
    try:
        reason = None if kind == kinds.MESSAGE else "the record is not a message"
        if reason is None:
            message, refs = decode(payload, entry.position)
            seq, time = find_store_ref(refs, number)
            entry = entry._replace(share=message.stored_size, size=len(message.body), time=time)
            if seq != entry.seq and not entry.is_requeued and not (renumbers and seq < entry.seq):
                reason = f"the message has sequence number {seq}, expected {entry.seq}"
    except DECODE_ERRORS as error:
        reason = f"the record is invalid: {error}"
    if reason is None:
        return entry
    segment = log.find(entry.position)
    return entry._replace(
        problem=Problem(segment.name, segment.offset(entry.position) or 0, reason)
    )


def positions_by_entry(state: State, base: int, end: int) -> dict[tuple[int, int], int]:
    """Map (store ID, sequence number) to the position of each live message from `base`
    up to `end`.
    """
    return {
        (number, entry.seq): entry.position
        for number, store in state.stores.items()
        for entry in _unsettled(store)
        if base <= entry.position < end
    }


def describe_store(state: State, number: int) -> str:
    """Return a description of the queue or exchange that owns a store, for use in reports."""
    queue = state.queues.get(number)
    if queue is not None:
        word = "stream" if queue.kind == "stream" else "queue"
        return f"{word} {queue.name!r} in vhost {queue.vhost!r}"
    for (vhost, name), values in state.exchanges.items():
        if values[-1] == number:
            return f"exchange {name!r} in vhost {vhost!r}"
    return f"unknown queue with store ID {number}"


def reindex(files: FileSystem, segment: Segment, state: State) -> int:
    """Rebuild a sparse segment's lost index for the live entries, and return the record count.

    Raises:
        OSError: The segment cannot be read.
    """
    with closing(files.open(segment.name)) as file:
        data = file.read(HEADER_SIZE, segment.size)
    wanted = positions_by_entry(state, segment.base, segment.end)
    found: dict[int, int] = {}
    for item in scan_records(data, segment.name, HEADER_SIZE, 0, search=False):
        if isinstance(item, Record) and item.kind == kinds.MESSAGE:
            for entry in entry_keys(item.payload):
                if entry in wanted:
                    found[wanted[entry]] = item.offset
    positions = sorted(found)
    offsets = [found[position] for position in positions]
    segment.index = Index(array("Q", positions), array("I", offsets))
    return len(positions)


def entry_keys(payload: bytes) -> list[tuple[int, int]]:
    """Return the (store ID, sequence number) pairs of a message record, or none if it
    is invalid.
    """
    try:
        return [(number, seq) for _, number, seq, _ in store_refs(payload)]
    except DECODE_ERRORS:
        return []
