"""Shrinks the broker's limits, so that a few messages trigger paging (three entries per page)."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING
from unittest.mock import patch

from minibroker.core import base
from minibroker.model.exchanges import schedule
from minibroker.model.queues import offsets, paged
from minibroker.storage.commit import compaction
from minibroker.storage.journal import journal, restore, restore_delayed, state, stores

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["small_pages"]

SIZES = (
    (base, "WORK_BATCH_SIZE", 3),
    (paged, "IN_MEMORY_ENTRIES", 6),
    (offsets, "IN_MEMORY_ENTRIES", 6),
    (stores, "IN_MEMORY_ENTRIES", 6),
    (stores, "TRANSIENT_CHECK_MASK", 3),
    (paged, "PAGE_ENTRIES", 3),
    (paged, "PAGE_OUT_BATCH", 2),
    (offsets, "PAGE_ENTRIES", 3),
    (restore, "PAGE_ENTRIES", 3),
    (schedule, "IN_MEMORY_ENTRIES", 1),
    (schedule, "PAGE_ENTRIES", 3),
    (restore_delayed, "PAGE_ENTRIES", 3),
    (compaction, "MAX_QUEUES_UNDER_LOCK", 0),
    (offsets, "CACHED_PAGES", 2),
    (state, "PRUNE_THRESHOLD", 10),
    (journal, "MAX_STORE_REFS", 3),
)


@contextmanager
def small_pages() -> Iterator[None]:
    """Patch the limits, so that a few messages fill many pages and multi-queue records."""
    with ExitStack() as stack:
        for module, name, size in SIZES:
            stack.enter_context(patch.object(module, name, size))
        yield
