"""Deletes or retries waiting or finished jobs in a single step."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from ....errors import PreconditionFailed
from ....jobs.requests import JobState
from ....model.jobs import JobQueue
from ....model.queues import Entry, Queue, QuorumQueue
from ....model.queues.restrictions import check_purge
from ..move import Move
from ..targets import to_work_queue


def remove_entry(entry: Entry) -> bool:
    """Delete a job that no consumer has. Return whether it was still in its queue."""
    queue = entry.queue
    if queue.vhost.dead_letters.discard_postponed(entry):
        return True
    deletion = Move(queue.vhost, queue, None)
    deletion.send(entry)
    return deletion.moved.count > 0


def retry_entry(parts: JobQueue, entry: Entry, description: str) -> bool:
    """Move a failed job to its work queue. Return whether it was still among the failed ones.

    Raises `PreconditionFailed`, with the job's description, if the work queue cannot accept it.
    """
    move = Move(parts.vhost, entry.queue, partial(to_work_queue, parts.vhost, parts.name))
    move.send(entry)
    if move.moved.left:
        raise PreconditionFailed(f"cannot retry {description}: {', '.join(move.moved.left)}")
    return move.moved.count > 0


def purge_jobs(parts: JobQueue, states: Collection[JobState]) -> int:
    """Delete the jobs in some states, and return their number.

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
