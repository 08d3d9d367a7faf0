"""Deletes all jobs of some states, except a schedule's run and the dead letters of other queues."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice

from ....jobs.names import SCHEDULE_ID
from ....jobs.requests import WAITING, JobState
from ....model.exchanges import DelayedExchange
from ....model.jobs import Holder, JobQueue
from ....model.origin import other_owner
from ....model.queues import Entry, Queue, QuorumQueue
from ....model.queues.id_index import id_of
from ....model.queues.restrictions import check_purge
from ....model.vhost import VHost
from ...refs import Gone, Ref, last_ref
from .finding import find_job
from .removing import cancel_timed, remove_entry
from .scanning import BATCH_SIZE, Steps, queued_entries, staged_entries
from .staged import CLOCK, was_sent_before


def purge_jobs(vhost: VHost, queue: str, states: Collection[JobState]) -> Steps[int]:
    """Delete the jobs in some states, and return their number."""
    mixed, count = (yield from _mixed_states(JobQueue.find(vhost, queue), states)), 0
    for state in mixed:
        parts = JobQueue.find(vhost, queue)
        count += yield from _remove_each(parts, state, last_refs(parts, [state]), sys.maxsize)
    return count + _purge_at_once(JobQueue.find(vhost, queue), set(states) - set(mixed))


def _mixed_states(parts: JobQueue, states: Collection[JobState]) -> Steps[list[JobState]]:
    """Return those of the states that may have a job to keep, in the order in which jobs move."""
    mixed: list[JobState] = ["failed"] if parts.may_share_dead else []
    # A worker with a schedule has its queues indexed. A backlog without an index is not read.
    is_indexed = parts.work is not None and parts.work.followed_ids is not None
    if set(states) & set(WAITING):
        runs = yield from find_job(parts, SCHEDULE_ID, WAITING if is_indexed else ["delayed"])
        if runs.messages:
            mixed.extend(("delayed", "retrying", "ready"))
    return [each for each in mixed if each in states]


def last_refs(parts: JobQueue, states: Iterable[JobState]) -> list[Ref]:
    """Return the bounds for the present jobs of some states. Requires the broker lock."""
    holders = dict.fromkeys(each for state in states for each in parts.holders(state))
    return [*map(last_ref, holders), Ref(parts.vhost.now(), CLOCK)]


def purge_up_to(
    vhost: VHost, queue: str, state: JobState, bounds: Sequence[Ref], limit: int
) -> Steps[int]:
    """Delete up to `limit` jobs of a state, but none that has arrived after `bounds`.

    Raises `Gone` if none of the bounds applies.
    """
    is_mixed = yield from _mixed_states(JobQueue.find(vhost, queue), [state])
    parts = JobQueue.find(vhost, queue)
    holders = parts.holders(state)
    if {each.incarnation for each in bounds}.isdisjoint(each.incarnation for each in holders):
        raise Gone(
            f"queue '{parts.name}' has been declared anew or the broker has restarted since its "
            "jobs were counted, so nothing was changed"
        )
    is_unchanged = {last_ref(each) for each in holders} <= set(bounds)
    if is_unchanged and not is_mixed and parts.counts()[state] <= limit:
        return _purge_at_once(parts, [state])
    return (yield from _remove_each(parts, state, bounds, limit))


def _remove_each(parts: JobQueue, state: JobState, bounds: Sequence[Ref], limit: int) -> Steps[int]:
    count, last = 0, {each.incarnation: each for each in bounds}
    for holder in parts.holders(state):
        for batch in _removals(parts, state, holder, last):
            count += sum(remove() for remove in batch[: limit - count])
            if count == limit:
                return count
            yield
    return count


def _removals(
    parts: JobQueue, state: JobState, holder: Holder, bounds: dict[str, Ref]
) -> Iterator[list[Callable[[], bool]]]:
    """Yield batches of functions that each remove a job within the bounds, by incarnation."""
    bound, counted_at = (bounds.get(it, Ref(0, "")) for it in (holder.incarnation, CLOCK))
    if isinstance(holder, DelayedExchange):
        since = 0, 0
        while keys := list(islice(holder.schedule.keys_from(since), BATCH_SIZE)):
            arrivals = [arrival for _, arrival in keys if arrival <= bound.number]
            yield [partial(cancel_timed, holder, each) for each in arrivals]
            since = keys[-1][0], keys[-1][1] + 1
        return
    check_purge(holder)

    def is_selected(entry: Entry) -> bool:
        if state in WAITING and id_of(entry) == SCHEDULE_ID:
            return False
        if state == "failed" and other_owner(entry.message, parts.name, parts.vhost):
            return False
        if state == "delayed" and was_sent_before(entry, counted_at.number):
            return True  # it may have moved to another stage
        is_retrying = isinstance(holder, QuorumQueue) and entry in holder.delayed
        has_state = holder is not parts.work or is_retrying == (state == "retrying")
        return has_state and bound.covers(entry)

    for batch in (staged_entries if holder in parts.places else queued_entries)(holder):
        yield [partial(remove_entry, entry) for entry in filter(is_selected, batch)]


def _purge_at_once(parts: JobQueue, states: Collection[JobState]) -> int:
    """Delete all jobs in some states, and return their number.

    This is a single step, so no job can escape by changing its state. The work queue comes last,
    because due jobs would fill the room in it.
    """
    count, work = 0, parts.work
    if "ready" in states and work is not None:
        check_purge(work)
    if "delayed" in states:
        count += sum(each.purge() for each in parts.delays)
    if "retrying" in states:
        count += sum(queue.purge() for queue in parts.retry_queues)
        if isinstance(work, QuorumQueue):
            count += work.purge_delayed()
    if "ready" in states and isinstance(work, Queue):
        count += Queue.purge(work)  # a quorum queue's own method also removes its delayed retries
    if "done" in states and parts.results is not None:
        count += parts.results.purge()
    if "failed" in states and parts.dead is not None:
        count += parts.dead.purge()
    return count
