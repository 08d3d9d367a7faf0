"""Restores the messages of a delayed exchange as pages, without loading them."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from ...model.exchanges.schedule import DelayedPage, hash_id
from ...model.queues.paged import PAGE_ENTRIES
from .state import UNKNOWN, Level, Row, StoreState
from .stores import DelayedExchangeStore


def restore_delayed(store: DelayedExchangeStore, state: StoreState) -> None:
    """Fill a store's exchange with the unsettled messages of `state`.

    Raises:
        LogCorrupt: A record is corrupt or missing.
        OSError: A segment cannot be read.
    """
    pages = [_without_settled(page, state.settled) for page in state.delayed_pages]
    pages = [page for page in pages if page]
    for level in state.levels.values():
        if state.settled:
            level.fill([row for row in level.rows() if row[0] not in state.settled])
        pages += (_page(store, rows) for rows in _split(store, level))
    log, exchange = store.journal.log, store.exchange
    for page in pages:
        log.find(max(page.positions))
        log.add_usage(page.positions[0], len(page), page.stored_size)
    exchange.schedule.restore(pages)
    exchange.restore((), state.last_seq)


def _without_settled(page: DelayedPage, settled: set[int]) -> DelayedPage:
    for seq in settled.intersection(page.seqs) if settled else ():
        page = page.without(page.seqs.index(seq))
    return page


def _split(store: DelayedExchangeStore, level: Level) -> Iterator[list[Row]]:
    """Yield the rows of each page.

    A page lies within one segment, and a correction of the clock applies to all of it or none.
    """
    times, positions = store.journal.clock.times, level.positions
    breaks = [each.position for each in times.unresolved]
    breaks = sorted(breaks + [each.position for each in times.corrections])
    columns = level.seqs, positions, level.shares, level.details
    start = 0
    while start < len(positions):
        first = positions[start]
        limit = min([store.page_end(first), *breaks[bisect_right(breaks, first) :]])
        end = bisect_left(positions, limit, start + 1, min(start + PAGE_ENTRIES, len(positions)))
        yield list(zip(*(column[start:end] for column in columns), strict=True))
        start = end


def _page(store: DelayedExchangeStore, rows: list[Row]) -> DelayedPage:
    """Build a page. Its messages are read only if a checkpoint listed them without due times."""
    if all(due != UNKNOWN for *_, due in rows):
        return DelayedPage.from_rows([(due, seq, at, share) for seq, at, share, due in rows])
    complete, hashes = [], []
    for seq, position, share, _ in rows:  # one at a time, because the bodies may be large
        [(message, _, due)] = store.journal.reader.read([position], store.store_id)
        complete.append((due, seq, position, share))
        hashes.append(hash_id(message.properties.message_id))
    store.journal.unindexed_reads += len(rows)
    return DelayedPage.from_rows(complete, hashes)
