"""Leases from one queue at a time, for consumers that share a `ConnectionPrefetch`.

One request to several queues could return a message from each of them, and a leased message cannot
go back without becoming a redelivery. The queues are therefore polled in turn. Only when all have
just been found empty does one request wait for all of them.
"""

from __future__ import annotations

from collections.abc import Mapping
from operator import attrgetter

from .driver import Driver, Leased, LeasesFromFirstQueue
from .fetch_plan import BRIEF_WAIT
from .lease_table import LeaseTable
from .queue import RemoteQueue
from .stored_queue import RemoteEntry


class Turns:
    """The order in which one connection's queues use its free room."""

    def __init__(self, leases: LeaseTable, driver: Driver) -> None:
        self._leases, self._can_wait_in_turn = leases, isinstance(driver, LeasesFromFirstQueue)
        self.found_empty: set[RemoteQueue] = set()
        """The queues of the latest fetch, if it found nothing and no pause has followed it."""

    def lease(
        self, wanted: Mapping[RemoteQueue, int], wait: float
    ) -> tuple[list[RemoteEntry], list[RemoteQueue]]:
        """Lease from the next queue that has messages. Also return the queues that were asked."""
        queues = sorted(wanted, key=attrgetter("last_leased"))
        entries: list[RemoteEntry] = []
        if self._can_wait_in_turn:
            in_order = {queue: wanted[queue] for queue in queues}
            entries = self._leases.lease(in_order, wait, _lease_from_first)
        elif wait > BRIEF_WAIT and self.found_empty.issuperset(queues):
            entries = self._leases.lease(dict.fromkeys(queues, 1), wait)
        else:
            for queue in queues:
                if entries := self._leases.lease({queue: wanted[queue]}, min(wait, BRIEF_WAIT)):
                    break
        delivered = {entry.queue for entry in entries}
        while delivered and queues[-1] not in delivered:
            queues.pop()
        return entries, queues


def _lease_from_first(
    driver: LeasesFromFirstQueue, wanted: Mapping[RemoteQueue, int], wait: float
) -> list[Leased]:
    return driver.lease_from_first([(queue.name, limit) for queue, limit in wanted.items()], wait)
