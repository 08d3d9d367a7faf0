"""Lets clients and their commits proceed while the committing thread does long work."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator

from ...common.real_time import monotonic
from ...common.time_slices import PAUSE, run_in_slices
from .writer import LogWriter

COMMIT_INTERVAL = 0.005
"""Seconds of other work after which the pending changes are committed."""


class Pacer:
    """The time slices of one task of the committing thread."""

    def __init__(self, writer: LogWriter) -> None:
        self._writer = writer
        self._pause_at = monotonic() + COMMIT_INTERVAL

    def paced[T](self, items: Iterable[T]) -> Iterator[T]:
        """Yield items for work that needs no lock, and pause between them."""
        for item in items:
            yield item
            self._pause_if_due()

    def run_locked[T](self, work: Callable[[T], None], items: Iterable[T]) -> None:
        """Call `work` for each item with the broker lock held, and release the lock regularly."""
        remaining = iter(items)

        def step() -> bool:
            for item in remaining:
                work(item)
                return True
            return False

        run_in_slices(self._writer.lock, step, self._pause_if_due)

    def _pause_if_due(self) -> None:
        writer = self._writer
        # Without a worker thread, the order of writes must not depend on real time.
        if monotonic() < self._pause_at or not writer.log.concurrent:
            return
        # On a full disk, a commit would refill the reserve with the space that this task needs.
        if not writer.failed and writer.space.shortage is None:
            writer.write()
            with writer.lock:
                writer.changed.notify_all()
        time.sleep(PAUSE)  # hands the GIL to the threads that serve clients
        self._pause_at = monotonic() + COMMIT_INTERVAL
