"""Shares a worker's slots between its queues, and keeps the prefetch limit in step with them."""

from __future__ import annotations

import asyncio
import threading
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass

from ...transport.steps import TRANSPORT_ERRORS
from ..common import POLL_INTERVAL, RETRY_INTERVAL
from ..dialects import Dialect
from ..handlers.handler import Handler
from ..jobs.batches import Batch
from ..jobs.job import Job

UNKNOWN = -1
"""The shared prefetch limit after a failed attempt to set it."""
_isolation = threading.Lock()
"""Held while a suspect runs, because it can kill the process's other workers too."""


@dataclass(slots=True, frozen=True)
class Limits:
    """The worker's arguments that govern its slots and its waiting jobs."""

    concurrency: int
    prefetch: int
    max_wait: float
    has_default_wait: bool
    """Whether the worker may choose shorter waits than `max_wait`, which the user has not set."""


@dataclass(slots=True, eq=False)
class Fetch:
    """A paused queue's request for a slot."""

    handler: Handler
    granted: asyncio.Future[None]


class Scheduler:
    """Assigns slots to the queues in turn, within the worker's and each handler's limit."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        limits: Limits,
        start: Callable[[Job], object],
        start_batch: Callable[[Batch], object],
    ) -> None:
        self.loop, self.limits = loop, limits
        self.capacity = limits.concurrency
        """The number of usable slots."""
        self.running: set[Job | Fetch | Batch] = set()
        """The holders of the slots."""
        self.used: defaultdict[Handler, int] = defaultdict(int)
        """The number of slots that each handler has."""
        self.parked: set[Job] = set()
        """The jobs that have run and have given up their slots, but cannot be settled yet."""
        self.holds_back: Callable[[Handler], bool] = lambda _: False
        self.is_stopping = False
        self.changed = asyncio.Event()
        """Set when the result of `wanted_deliveries` may have changed."""
        self._is_adjusted = False
        """Whether the latest such result was not simply the number of slots."""
        self.filling: dict[Handler, asyncio.Task[None]] = {}
        """The timers of the incomplete batches."""
        self._start, self._start_batch = start, start_batch
        self._waiting: OrderedDict[Handler, deque[Job | Fetch]] = OrderedDict()
        """The claims of each queue that has any. The first queue is next."""
        self._suspects: deque[Job] = deque()
        """The waiting suspects. No other job starts until they have run."""
        self._isolated: Job | None = None
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, claim: Job | Fetch, first: bool = False) -> None:
        """Queue a claim for a slot. A job that has become a suspect gives up the one it has."""
        if isinstance(claim, Job) and claim.crashed:
            self._suspects.append(claim)
            self.release(claim)
            self.changed.set()
        elif not (self._waiting or claim.handler.batch) and self._has_slot_for(claim.handler):
            self._grant(claim)
            return
        elif first:
            self._waiting.setdefault(claim.handler, deque()).appendleft(claim)
            self._waiting.move_to_end(claim.handler, last=False)
        else:
            self._waiting.setdefault(claim.handler, deque()).append(claim)
        self.dispatch()

    def _has_slot_for(self, handler: Handler) -> bool:
        return (
            len(self.running) < self.capacity
            and self.used[handler] < handler.concurrency
            and not (self.is_stopping or self._suspects or self._isolated)
            and not self.holds_back(handler)
        )

    def release(self, claim: Job | Fetch | Batch) -> None:
        """Free the slot of a claim, if it has one."""
        if claim in self.running:
            self.running.remove(claim)
            self.used[claim.handler] -= 1
            if claim is self._isolated:
                self.end_isolation()
            self.dispatch()

    def park(self, job: Job) -> None:
        """Free the slot of a job that stays unacked for a while."""
        self.parked.add(job)
        self.changed.set()
        self.release(job)

    def unpark(self, job: Job) -> None:
        """Forget a job that is about to be settled, if it was parked."""
        if job in self.parked:
            self.parked.remove(job)
            self.changed.set()

    def set_capacity(self, capacity: int) -> None:
        """Change the number of usable slots."""
        self.capacity = capacity
        self.changed.set()
        self.dispatch()

    def wanted_deliveries(self) -> int:
        """Return the number of unacked deliveries at which no further job could start."""
        if self.is_stopping or self._suspects or self._isolated:
            self._is_adjusted = True
            return 0
        # After an early ack or a lost connection, the broker no longer counts a running job.
        delivered = (each for each in self.running if isinstance(each, Job) and not each.is_fetched)
        uncounted = sum(not job.uses_prefetch for job in delivered)
        stuck = [job for each in self._waiting if self._is_stuck(each) for job in self.held(each)]
        without_slot = sum(job.uses_prefetch for job in (*stuck, *self.parked))
        self._is_adjusted = bool(uncounted or without_slot)
        usable = self.capacity - uncounted
        return usable + without_slot + self.limits.prefetch if usable > 0 else 0

    def _is_stuck(self, handler: Handler) -> bool:
        """Return whether a queue could not use the slot of another queue's job."""
        is_at_own_limit = handler.concurrency <= min(self.used[handler], self.capacity - 1)
        return is_at_own_limit or self.holds_back(handler)

    def held(self, handler: Handler) -> list[Job]:
        """Return the jobs of a queue that are waiting for a slot."""
        claims = (*self._suspects, *self._waiting.get(handler, ()))
        return [each for each in claims if each.handler is handler and isinstance(each, Job)]

    def withdraw(self, handler: Handler) -> list[Job]:
        """Remove the waiting jobs of a queue, and return them."""
        removed = set(jobs := self.held(handler))
        self._suspects = deque(each for each in self._suspects if each not in removed)
        if rest := deque(each for each in self._waiting.get(handler, ()) if each not in removed):
            self._waiting[handler] = rest
        else:
            self._waiting.pop(handler, None)
        self.changed.set()
        return jobs

    def is_alone(self, job: Job) -> bool:
        """Return whether no other job is running. Jobs that have lost their lease may never end."""
        others = (each for each in self.running if each is not job and type(each) is not Fetch)
        return all(isinstance(each, Job) and each.message.channel.closed for each in others)

    def end_isolation(self) -> None:
        """Let other jobs start again, if a suspect is running."""
        if self._isolated is not None:
            self._isolated = None
            _isolation.release()

    def dispatch(self) -> None:
        """Assign the free slots."""
        if self._is_adjusted:
            self.changed.set()
        if self._isolated is not None and self._isolated.message.channel.closed:
            self.end_isolation()
        if self.is_stopping or self._isolated or (self._suspects and self._isolate_suspect()):
            return
        waiting = self._waiting
        while waiting and len(self.running) < self.capacity:
            for handler in waiting:
                if self._has_slot_for(handler) and (not handler.batch or self._is_due(handler)):
                    break
            else:
                self.changed.set()
                return
            claims = waiting.pop(handler)
            if handler.batch and isinstance(claims[0], Job):
                self._grant_batch(handler, claims)
            else:
                while claims and not self._grant(claims.popleft()):
                    pass  # a claim from a lost connection must not use up the turn
            if claims:
                waiting[handler] = claims

    def _is_due(self, handler: Handler) -> bool:
        """Return whether a batch is complete, or has waited for long enough."""
        first = (claims := self._waiting[handler])[0]
        if isinstance(first, Fetch) or len(claims) >= handler.batch:
            return True
        left = first.received + handler.batch_wait - self.loop.time()
        if left > 0 and handler not in self.filling:
            self.filling[handler] = self.loop.create_task(self._fill_batch(handler, left))
        return left <= 0

    async def _fill_batch(self, handler: Handler, seconds: float) -> None:
        await asyncio.sleep(seconds)  # the test kit waits for this: see `JOB_PAUSES`
        del self.filling[handler]
        self.dispatch()

    def _grant_batch(self, handler: Handler, claims: deque[Job | Fetch]) -> None:
        """Give one slot to the first jobs of a queue."""
        if (timer := self.filling.pop(handler, None)) is not None:
            timer.cancel()
        jobs: list[Job] = []
        while claims and len(jobs) < handler.batch and isinstance(job := claims[0], Job):
            claims.popleft()
            if not job.message.channel.closed:
                jobs.append(job)
        if jobs:
            self.running.add(batch := Batch(handler, len(jobs)))
            self.used[handler] += 1
            for job in jobs:
                job.batch = batch
                self._start(job)
            self._start_batch(batch)

    def _isolate_suspect(self) -> bool:
        """Start the first suspect once it is alone, and return whether other jobs must wait."""
        self._suspects = deque(each for each in self._suspects if not each.message.channel.closed)
        if not self._suspects:
            return False
        job = self._suspects[0]
        has_slot = (
            len(self.running) < self.capacity and self.used[job.handler] < job.handler.concurrency
        )
        # A long job must not keep the other slots empty until it ends.
        may_start = self.is_alone(job) or self.loop.time() > job.received + self.limits.max_wait / 2
        if self._timer is not None:
            self._timer.cancel()
        if has_slot and may_start and _isolation.acquire(blocking=False):
            self._isolated = self._suspects.popleft()
            self._grant(job)
        else:
            self._timer = self.loop.call_later(POLL_INTERVAL, self.dispatch)
        return True

    def _grant(self, claim: Job | Fetch) -> bool:
        if claim.granted.cancelled() if isinstance(claim, Fetch) else claim.message.channel.closed:
            return False
        self.running.add(claim)
        self.used[claim.handler] += 1
        if isinstance(claim, Fetch):
            claim.granted.set_result(None)
        else:
            self._start(claim)
        return True


class SharedPrefetch:
    """The limit on unacked jobs from all queues, where the broker has such a limit.

    An ack normally frees both a slot and room in the limit, so the limit rarely changes.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.consumer_limits = 0
        """The sum of the consumers' own limits. Only a lower shared limit has an effect."""
        self.is_exact = False
        """Whether the broker delivers only jobs that can start."""
        self.has_batches = False
        """Whether a slot can take several jobs. Only the consumers' own limits then apply."""
        self._scheduler = scheduler
        self._dialect: Dialect | None = None
        self._sent: int | None = None
        self._lock = asyncio.Lock()

    @property
    def is_outdated(self) -> bool:
        """Whether an ack must wait for `update`, because its slot may not become available."""
        scheduler = self._scheduler
        return self.is_exact and (
            scheduler.changed.is_set() or scheduler.is_stopping or self._lock.locked()
        )

    async def prepare(self, dialect: Dialect) -> None:
        """Set the limit on a connection, before one of its consumers starts."""
        async with self._lock:
            if dialect is not self._dialect:
                is_shared = dialect.shares_prefetch and not self.has_batches
                self._dialect, self._sent = dialect if is_shared else None, None
                self.is_exact = is_shared and not self._scheduler.limits.prefetch
        await self.update()

    async def maintain(self) -> None:
        """Update the limit after each change, until this is cancelled."""
        while await self._scheduler.changed.wait():
            await self.update()

    async def update(self) -> None:
        """Send the current limit, unless the broker has it or does not need it."""
        scheduler = self._scheduler
        async with self._lock:
            scheduler.changed.clear()
            if self._dialect is None:
                return
            limit = scheduler.wanted_deliveries()
            if limit == self._sent or (self._sent is None and limit >= self.consumer_limits):
                return
            self._sent = UNKNOWN
            try:
                await self._dialect.set_shared_prefetch(limit)
                self._sent = limit
            except TRANSPORT_ERRORS:
                scheduler.loop.call_later(RETRY_INTERVAL, scheduler.changed.set)
