"""Changes the jobs that refs select, which are never other jobs with the same message ID."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from operator import is_

from ....jobs.names import SCHEDULE_ID
from ....jobs.requests import JobState, Operation
from ....model.exchanges import DelayedExchange
from ....model.job_runs import cancel_runs
from ....model.jobs import Holder, JobQueue
from ....model.queues import BaseQueue, Entry, QuorumQueue
from ....model.queues.browsing import find
from ....model.queues.id_index import id_of
from ....model.queues.restrictions import check_purge
from ....model.vhost import VHost
from ...refs import Gone, Ref, last_ref
from .removing import purge_jobs, remove_entry, retry_entry
from .scanning import BATCH_SIZE, Steps, queued_entries, staged_entries
from .staged import CLOCK, find_staged, was_sent_before


def change_job(vhost: VHost, queue: str, operation: Operation, ref: Ref) -> Steps[bool]:
    """Cancel, retry or discard one job. Return `False` if it is there but cannot be cancelled.

    Raises:
        Gone: The job has left the state in which it was listed.
        PreconditionFailed: The work queue cannot accept a retry.
    """
    parts = JobQueue.find(vhost, queue)
    holders = [*parts.places, parts.work] if operation == "cancel" else [parts.dead]
    holder = {it.incarnation: it for it in holders if it is not None}.get(ref.incarnation)
    changed = None
    if isinstance(holder, DelayedExchange):
        if (message := holder.schedule.get(ref.number)) is not None:
            is_next_run = message.properties.message_id == SCHEDULE_ID
            changed = not is_next_run and _cancel_timed(holder, ref.number)
    elif holder is not None and (entry := _waiting_entry(holder, ref.number)) is not None:
        changed = _change_waiting(parts, operation, entry)
    elif holder is not None and holder is parts.work:
        changed = _cancel_running(holder, ref.number)
    elif holder is None and operation == "cancel":
        entry = yield from find_staged(parts, ref)
        changed = None if entry is None else _change_waiting(parts, operation, entry)
    if changed is None:
        raise Gone(
            "the job has changed its state or the broker has restarted since it was listed, so "
            "nothing was changed"
        )
    return changed


def _change_waiting(parts: JobQueue, operation: Operation, entry: Entry) -> bool:
    check_purge(entry.queue)
    if operation == "cancel" and id_of(entry) == SCHEDULE_ID:
        return False  # the workers would send the run again
    if operation != "retry":
        return remove_entry(entry)
    return retry_entry(parts, entry, "the job")


def _cancel_running(work: BaseQueue, number: int) -> bool | None:
    """Return whether a running job was cancelled, or `None` if it is not running."""
    unacked = work.vhost.unacked_entries()
    run = next((each for each in unacked if each.queue is work and each.seq == number), None)
    return None if run is None else cancel_runs(work.vhost, work.name, partial(is_, run)) > 0


def _waiting_entry(queue: BaseQueue, number: int) -> Entry | None:
    if (seen := find(queue, number)) is not None:
        return seen.entry
    postponed = (entry for entry, _ in queue.vhost.dead_letters.postponed)
    return next((each for each in postponed if each.queue is queue and each.seq == number), None)


def _cancel_timed(timer: DelayedExchange, arrival: int) -> bool:
    if (message := timer.schedule.get(arrival)) is not None:
        timer.cancel(message, arrival)
    return message is not None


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
    parts = JobQueue.find(vhost, queue)
    holders = parts.holders(state)
    last = {each.incarnation: each for each in bounds}
    if not any(each.incarnation in last for each in holders):
        raise Gone(
            f"queue '{parts.name}' has been declared anew or the broker has restarted since its "
            "jobs were counted, so nothing was changed"
        )
    is_unchanged = {last_ref(each) for each in holders} <= set(bounds)
    if is_unchanged and parts.counts()[state] <= limit:
        return purge_jobs(parts, [state])
    count = 0
    for holder in holders:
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
            yield [partial(_cancel_timed, holder, each) for each in arrivals]
            since = keys[-1][0], keys[-1][1] + 1
        return
    check_purge(holder)

    def is_selected(entry: Entry) -> bool:
        if state == "delayed" and was_sent_before(entry, counted_at.number):
            return True  # it may have moved to another stage
        is_retrying = isinstance(holder, QuorumQueue) and entry in holder.delayed
        has_state = holder is not parts.work or is_retrying == (state == "retrying")
        return has_state and bound.covers(entry)

    for batch in (staged_entries if holder in parts.places else queued_entries)(holder):
        yield [partial(remove_entry, entry) for entry in filter(is_selected, batch)]
