"""Chooses the queues of a fetch, so that an idle queue does not slow a busy one.

A lease that blocks in the backend ends only for a message in one of its own queues. It is the
cheapest way to wait, but it is wrong in two situations:

- Another queue has a backlog. Asking every idle queue again for each of its messages would multiply
  the requests, so the idle queues are polled at intervals.
- Another queue is *saturated*: its consumers have no credit, and another thread may ack at any
  moment. The fetch then waits in this process, where an ack wakes it, and polls the idle queues.
  Once the handlers have proved slow, it blocks again, for a small fraction of their running time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from .queue import BackendQueue

BRIEF_WAIT = 0.0009
"""The `wait` of a poll. With 0, drivers make extra requests to be exact for `basic.get`."""
MAX_IDLE_INTERVAL = 0.05
"""Seconds between the polls of a queue that has long been idle, if polls are fast."""
MAX_POLL_INTERVAL = 0.25
"""The longest time between two polls of a queue, in seconds."""
POLLING_SHARE, MAX_TURN_INTERVAL = 0.1, 5.0
"""The part of its time that a free slot may wait for polls, and their longest interval."""
MIN_BLOCKING_WAIT = 0.1
"""The shortest wait worth blocking for. Redis checks its timeouts ten times a second."""
BLOCKING_FRACTION = 0.05
"""The part of a saturated queue's handling time that a blocking lease may add to it."""


class FetchPlan(NamedTuple):
    """The number of messages to lease from each queue, and the seconds to wait for them.

    If `wanted` is empty, `wait` is the time until the next poll.
    """

    wanted: dict[BackendQueue, int]
    wait: float


def plan_fetch(
    wanted: dict[BackendQueue, int], saturated: Collection[BackendQueue], wait: float, now: float
) -> FetchPlan:
    """Plan a fetch of at most `wait` seconds. Without a wait, it includes every queue."""
    if not wait or not wanted:
        return FetchPlan(wanted, wait)
    must_poll = False
    if saturated:
        affordable = (now - max(queue.last_leased for queue in saturated)) * BLOCKING_FRACTION
        must_poll = affordable < MIN_BLOCKING_WAIT
        wait = wait if must_poll else min(wait, affordable)
    if not must_poll and len({bool(queue.next_poll) for queue in wanted}) == 1:
        return FetchPlan(wanted, wait)  # all are idle, or none is
    if due := {queue: limit for queue, limit in wanted.items() if queue.next_poll <= now}:
        return FetchPlan(due, min(wait, BRIEF_WAIT))
    return FetchPlan({}, min(wait, min(queue.next_poll for queue in wanted) - now))


def record_fetch(
    asked: Iterable[BackendQueue], delivered: Collection[object], cost: float, now: float
) -> None:
    """Schedule the next poll of each queue that was empty. `cost` is the duration of the poll."""
    for queue in asked:
        if queue in delivered:
            queue.last_leased, queue.next_poll = now, 0.0
        else:
            # A queue that had a message recently, such as a reply queue, is polled sooner.
            interval = min((now - queue.last_leased) / 8, MAX_IDLE_INTERVAL)
            queue.next_poll = now + min(max(interval, 4 * cost, BRIEF_WAIT), MAX_POLL_INTERVAL)


def postpone_polls(asked: Iterable[BackendQueue], cost: float, now: float) -> None:
    """Poll idle queues less often, because their turns have delayed a message by `cost` seconds."""
    earliest = now + min(cost / POLLING_SHARE, MAX_TURN_INTERVAL)
    for queue in asked:
        if queue.next_poll:
            queue.next_poll = max(queue.next_poll, earliest)
