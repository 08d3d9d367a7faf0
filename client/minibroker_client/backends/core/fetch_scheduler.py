"""Decides when a connection leases messages, and how many.

A fetch leases as many messages as the consumers have credit for. It blocks in the backend if the
backend can wake it, and polls otherwise. `fetch_plan` chooses its queues.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from operator import attrgetter

from ...remote.driver import Driver, DriverError, Interruptible, Leased, LeasesFromFirstQueue
from .calls import Phase
from .fetch_plan import (
    BRIEF_WAIT,
    MAX_POLL_INTERVAL,
    FetchPlan,
    plan_fetch,
    postpone_polls,
    record_fetch,
)
from .lease_table import LeaseTable
from .queue import BackendQueue, consumed_queues
from .shared import group_by
from .stored_queue import BackendEntry
from .write_batch import WriteBatch

CLOSE_TIMEOUT = 2.0
"""Seconds that closing waits for threads that are blocked in `lease`."""
CANCEL_TIMEOUT = 10.0
"""Seconds that cancelling a consumer waits for another thread's fetch to finish."""
MIN_POLL_INTERVAL = 0.005
"""The first polling interval, in seconds, for backends that cannot block. It doubles while no
message arrives.
"""


class FetchScheduler:
    """Leases messages for the consumers of one connection. Thread-safe.

    Args:
        writes: The connection's write batch, with its driver calls and leases.
        maintain: Does a consumer's periodic work, and returns the seconds until more is due.
    """

    def __init__(self, writes: WriteBatch, maintain: Callable[[], float]) -> None:
        self._writes, self._leases, self._maintain = writes, writes.leases, maintain
        self._calls = calls = writes.calls
        self._connection, self._driver = calls.connection, calls.driver
        self._changed = calls.changed
        self._turns = Turns(self._leases, self._driver)
        self._poll_interval = MIN_POLL_INTERVAL
        self.has_fetch_thread = False
        """Whether one thread fetches messages while another thread dispatches them."""
        self._fetching: dict[object, int] = {}
        """The thread of each `fetch` call whose messages have not been delivered yet."""
        self._fetching_thread: int | None = None
        """The thread of the latest `fetch` call."""
        self._has_concurrent_acks = False
        """Whether another thread has settled a delivery, so credit can arrive during a fetch."""
        self._is_blocked = False
        """Whether a fetch is waiting in the backend."""
        self._skipped_queues = False
        """Whether the latest fetch left out a queue whose consumers have credit."""

    def fetch_until_event(self, timeout: float | None) -> None:
        """Fetch until a delivery or event is queued, or raise `TimeoutError`."""
        connection = self._connection
        end = None if timeout is None else time.monotonic() + timeout
        longest = self._driver.features.longest_wait
        timed_out = False
        while True:
            self._writes.flush()
            if self._calls.phase is Phase.CLOSE_REQUESTED:
                raise connection._close_reason()
            if connection.delivery_queue:
                return
            if connection.closed:
                raise connection._close_reason()
            if timed_out:
                raise TimeoutError(f"nothing arrived within {timeout} seconds")
            left = longest if end is None else min(end - time.monotonic(), longest)
            found = self.fetch(max(left, 0.0))
            # The fetched messages may all have expired, so also check the ones behind them.
            is_empty = not found and not self._skipped_queues
            timed_out = is_empty and end is not None and time.monotonic() >= end

    def fetch(self, wait: float) -> bool:
        """Lease as many messages as consumers have credit for, and return whether there were any.

        Waits up to `wait` seconds for the first message.
        """
        connection = self._connection
        wait = min(wait, self._maintain())
        with self._calls.lock:
            if self._calls.phase is Phase.CLOSING:  # the closing thread notifies when it is done
                self._changed.wait_for(lambda: connection.closed, CLOSE_TIMEOUT)
                return False
            wanted, saturated = self._demand()
            plan = plan_fetch(wanted, saturated, wait, time.monotonic())
            self._skipped_queues = len(plan.wanted) < len(wanted)
            if not plan.wanted:
                self._turns.found_empty = set()
                self._wait_for_credit(plan.wait)
                return False
            this = object()
            self._fetching[this] = self._fetching_thread = threading.get_ident()
        try:
            found = self._lease_and_deliver(plan)
        finally:
            with self._calls.lock:
                del self._fetching[this]
                self._changed.notify_all()
        if found:
            self._poll_interval = MIN_POLL_INTERVAL
        elif plan.wait > BRIEF_WAIT and not self._driver.features.wake_up:
            time.sleep(min(self._poll_interval, plan.wait))
            self._poll_interval = min(self._poll_interval * 2, MAX_POLL_INTERVAL)
        return found

    def _lease_and_deliver(self, plan: FetchPlan) -> bool:
        may_wait = self._driver.features.wake_up and self._calls.phase is Phase.OPEN
        wait = plan.wait if may_wait else 0.0
        begun = time.monotonic()
        self._is_blocked = wait > BRIEF_WAIT
        shared = self._connection._prefetch
        is_in_turn = shared is not None and sum(plan.wanted.values()) > shared.room
        try:
            if is_in_turn:
                entries, asked = self._turns.lease(plan.wanted, wait)
            else:
                entries, asked = self._leases.lease(plan.wanted, wait), list(plan.wanted)
        finally:
            self._is_blocked = False
        self._turns.found_empty = set(() if entries else asked)
        delivered = {entry.queue for entry in entries}
        now = time.monotonic()
        record_fetch(asked, delivered, 0.0 if wait > BRIEF_WAIT else now - begun, now)
        if is_in_turn and entries and plan.wait <= BRIEF_WAIT:
            postpone_polls(asked, now - begun, now)
        self._deliver(entries)
        return bool(entries)

    def _demand(self) -> tuple[dict[BackendQueue, int], list[BackendQueue]]:
        """Return the number of messages that local consumers can accept from each queue, and the
        queues that are waiting for credit from another thread.
        """
        demand = {queue: queue.demand for queue in consumed_queues(self._connection)}
        if (shared := self._connection._prefetch) is not None:
            room = shared.room
            demand = {queue: min(limit, room) for queue, limit in demand.items()}
        wanted = {queue: limit for queue, limit in demand.items() if limit > 0}
        if self.has_fetch_thread or self._has_concurrent_acks:
            return wanted, [queue for queue in demand if queue not in wanted]
        return wanted, []

    def _deliver(self, entries: list[BackendEntry]) -> None:
        """Deliver leased entries to consumers, and requeue them if no consumer is left."""
        with self._calls.lock:
            for queue, mine in group_by(entries, attrgetter("queue")).items():
                queue.deliver_leased(mine)
        # auto-ack consumers get a message only after it is deleted
        if self._leases.acks or self._leases.requeues:
            self._writes.flush()

    # -- Waiting for other threads

    def _wait_for_credit(self, wait: float) -> None:
        """Wait up to `wait` seconds for another thread to give a consumer credit."""
        connection = self._connection
        if (
            wait
            and (self.has_fetch_thread or not connection.delivery_queue)
            and not connection.closed
        ):
            connection._needs_wakeup = True
            self._changed.wait(wait)
            connection._needs_wakeup = False

    def on_settled(self) -> None:
        """Let a fetch in another thread use the credit of a delivery that was just settled."""
        if not (self._has_concurrent_acks or self.has_fetch_thread):
            self._has_concurrent_acks = self._fetching_thread not in {None, threading.get_ident()}
            if self._has_concurrent_acks:  # the running fetch was planned without expecting this
                self.restart_blocked_fetch()
        self.notify_credit()

    def notify_credit(self) -> None:
        """Wake a thread that is waiting for consumer credit."""
        if self._connection._needs_wakeup:
            with self._calls.lock:
                self.wake()

    def interrupt(self) -> None:
        """Interrupt blocked `lease` calls, so that they cannot take messages requeued next."""
        if isinstance(self._driver, Interruptible) and not self._connection.closed:
            with suppress(DriverError):  # connection lost: the next call reports it
                if late := self._driver.interrupt():
                    with self._calls.lock:
                        self._leases.requeues += late

    def restart_blocked_fetch(self) -> None:
        """End a fetch that is waiting in the backend, because it may lack a queue."""
        if self._is_blocked:
            self.interrupt()

    def wait_for_fetches(self) -> None:
        """After a cancel, wait until fetches in other threads have requeued their messages."""
        thread = threading.get_ident()
        with self._calls.lock:
            # Fetches that start later already exclude the cancelled consumer.
            others = {each for each, by in self._fetching.items() if by != thread}
            self._changed.wait_for(
                lambda: self._connection.closed or others.isdisjoint(self._fetching), CANCEL_TIMEOUT
            )

    def wait_for_leases(self) -> None:
        """Wait until no other thread is in `Driver.lease`. Requires the lock."""
        this = {threading.get_ident()}  # a signal handler may be closing during this thread's lease
        self._changed.wait_for(lambda: this.issuperset(self._calls.leasing_threads), CLOSE_TIMEOUT)

    def wake(self) -> None:
        """Wake the threads that are waiting in this scheduler. Requires the lock."""
        self._changed.notify_all()


class Turns:
    """The order in which one connection's queues use its free room.

    One request to several queues could return a message from each of them, and a leased message
    cannot go back without becoming a redelivery. The queues are therefore polled in turn. Only when
    all have just been found empty does one request wait for all of them.
    """

    def __init__(self, leases: LeaseTable, driver: Driver) -> None:
        self._leases, self._can_wait_in_turn = leases, isinstance(driver, LeasesFromFirstQueue)
        self.found_empty: set[BackendQueue] = set()
        """The queues of the latest fetch, if it found nothing and no pause has followed it."""

    def lease(
        self, wanted: Mapping[BackendQueue, int], wait: float
    ) -> tuple[list[BackendEntry], list[BackendQueue]]:
        """Lease from the next queue that has messages. Also return the queues that were asked."""
        queues = sorted(wanted, key=attrgetter("last_leased"))
        entries: list[BackendEntry] = []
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
    driver: LeasesFromFirstQueue, wanted: Mapping[BackendQueue, int], wait: float
) -> list[Leased]:
    return driver.lease_from_first([(queue.name, limit) for queue, limit in wanted.items()], wait)
