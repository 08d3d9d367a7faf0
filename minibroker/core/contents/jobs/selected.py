"""Changes the jobs that refs select, which are never other jobs with the same message ID."""

from __future__ import annotations

from functools import partial
from operator import is_

from ....jobs.names import SCHEDULE_ID
from ....jobs.requests import Operation
from ....model.exchanges import DelayedExchange
from ....model.job_runs import cancel_runs
from ....model.jobs import JobQueue
from ....model.queues import BaseQueue, Entry
from ....model.queues.browsing import find
from ....model.queues.id_index import id_of
from ....model.queues.restrictions import check_purge
from ....model.vhost import VHost
from ...refs import Gone, Ref
from .removing import cancel_timed, remove_entry, retry_entry
from .scanning import Steps
from .staged import find_staged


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
        if holder.schedule.get(ref.number) is not None:
            changed = cancel_timed(holder, ref.number)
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
