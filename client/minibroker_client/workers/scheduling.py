"""Shares a worker's slots between its queues."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from minibroker.common.jobs import JOB, Handling
from minibroker.common.worker_headers import (
    DELIVERY_COUNT,
    EARLIER_DELIVERIES,
    ORIGINAL_QUEUE,
    RETRY_COUNT,
)

from ..lifecycle.steps import TRANSPORT_ERRORS
from .common import POLL_INTERVAL
from .policy import Action, Crashed, Event, History, decide

if TYPE_CHECKING:
    from ..aio.async_message import IncomingMessage
    from .sessions import Session
    from .sources import Source

_isolation = threading.Lock()
"""Held while a suspect runs, because it can kill the process's other workers too."""


@dataclass(slots=True, eq=False)
class Job:
    """A delivered message, from its arrival until it is settled."""

    source: Source
    session: Session
    message: IncomingMessage
    received: float
    is_redelivery: bool = False
    crashed: Crashed | None = None
    """The evidence that makes the job a suspect, which runs alone."""

    @property
    def history(self) -> History:
        """The counters in the message as it was received, which a handler cannot change."""
        headers = self.message._delivery.message.properties.headers or {}

        def count(name: str) -> int:
            return max(value, 0) if isinstance(value := headers.get(name), int) else 0

        # A handler may have copied the retry count from a message of another queue.
        is_own = headers.get(ORIGINAL_QUEUE) == self.source.handler.queue
        return History(
            1 + is_own * count(RETRY_COUNT), count(DELIVERY_COUNT), count(EARLIER_DELIVERIES),
            bool(self.message.reply_to),
        )  # fmt: skip

    def handling(self, role: int = JOB) -> Handling:
        """Return a context whose publishes are admitted into the job's full data directory."""
        return Handling(self.message.channel._directory_id, role)

    def decide(self, event: Event) -> Action:
        """Return the policy's action for an event."""
        return decide(event, self.history, self.source.queues.rules)

    def __str__(self) -> str:
        text, message_id = f"a message from {self.source.handler.queue!r}", self.message.message_id
        return f"{text} (ID {message_id!r})" if message_id else text


@dataclass(slots=True, eq=False)
class Fetch:
    """A paused queue's request for a slot."""

    source: Source
    granted: asyncio.Future[None]


class Scheduler:
    """Assigns slots in the order of arrival, within the worker's and each handler's limit."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        limit: int,
        max_wait: float,
        start: Callable[[Job], object],
    ) -> None:
        self.loop, self.limit, self.max_wait = loop, limit, max_wait
        self.running: set[Job | Fetch] = set()
        """The holders of the slots."""
        self.is_stopping = False
        self._start = start
        self._waiting: deque[Job | Fetch] = deque()
        self._suspects: deque[Job] = deque()
        """The waiting suspects. No other job starts until they have run."""
        self._isolated: Job | None = None
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, claim: Job | Fetch, first: bool = False) -> None:
        """Queue a claim for a slot. A job that has become a suspect gives up the one it has."""
        if isinstance(claim, Job) and claim.crashed:
            self._suspects.append(claim)
            self.release(claim)
        elif first:
            self._waiting.appendleft(claim)
        else:
            self._waiting.append(claim)
        self.dispatch()

    def release(self, claim: Job | Fetch) -> None:
        """Free the slot of a claim, if it has one."""
        if claim in self.running:
            self.running.remove(claim)
            claim.source.running -= 1
            if claim is self._isolated:
                self.end_isolation()
            self.dispatch()

    def held(self, source: Source) -> list[Job]:
        """Return the jobs of a queue that are waiting for a slot."""
        claims = (*self._suspects, *self._waiting)
        return [each for each in claims if each.source is source and isinstance(each, Job)]

    def withdraw(self, source: Source) -> list[Job]:
        """Remove the waiting jobs of a queue, and return them."""
        removed = set(jobs := self.held(source))
        self._suspects = deque(each for each in self._suspects if each not in removed)
        self._waiting = deque(each for each in self._waiting if each not in removed)
        return jobs

    def is_alone(self, job: Job) -> bool:
        """Return whether no other job is running. Jobs that have lost their lease may never end."""
        others = (each for each in self.running if each is not job and isinstance(each, Job))
        return all(each.message.channel.closed for each in others)

    def end_isolation(self) -> None:
        """Let other jobs start again, if a suspect is running."""
        if self._isolated is not None:
            self._isolated = None
            _isolation.release()

    def dispatch(self) -> None:
        """Assign the free slots."""
        if self._isolated is not None and self._isolated.message.channel.closed:
            self.end_isolation()
        if self.is_stopping or self._isolated or (self._suspects and self._isolate_suspect()):
            return
        waiting, index = self._waiting, 0
        while index < len(waiting) and len(self.running) < self.limit:
            claim = waiting[index]
            if claim.source.may_start():
                del waiting[index]
                self._grant(claim)
            else:
                index += 1

    def _isolate_suspect(self) -> bool:
        """Start the first suspect once it is alone, and return whether other jobs must wait."""
        self._suspects = deque(each for each in self._suspects if not each.message.channel.closed)
        if not self._suspects:
            return False
        job = self._suspects[0]
        has_slot = len(self.running) < self.limit and job.source.running < job.source.limit
        # A long job must not keep the other slots empty until it ends.
        may_start = self.is_alone(job) or self.loop.time() > job.received + self.max_wait / 2
        if self._timer is not None:
            self._timer.cancel()
        if has_slot and may_start and _isolation.acquire(blocking=False):
            self._isolated = self._suspects.popleft()
            self._grant(job)
        else:
            self._timer = self.loop.call_later(POLL_INTERVAL, self.dispatch)
        return True

    def _grant(self, claim: Job | Fetch) -> None:
        if claim.granted.cancelled() if isinstance(claim, Fetch) else claim.message.channel.closed:
            return
        self.running.add(claim)
        claim.source.running += 1
        if isinstance(claim, Fetch):
            claim.granted.set_result(None)
        else:
            self._start(claim)


def requeue(message: IncomingMessage) -> None:
    """Requeue a message with a nack, which RabbitMQ 4.3 does not count as a failed delivery."""
    with suppress(*TRANSPORT_ERRORS):
        if not (message.channel.closed or message.acknowledged):
            message.channel.nack(message._delivery.tag)
