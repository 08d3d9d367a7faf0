"""Deletes or retries waiting or finished jobs in a single step."""

from __future__ import annotations

from functools import partial

from ....errors import PreconditionFailed
from ....jobs.names import SCHEDULE_ID
from ....model.exchanges import DelayedExchange
from ....model.jobs import JobQueue
from ....model.queues import Entry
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


def cancel_timed(timer: DelayedExchange, arrival: int) -> bool:
    """Delete a delayed job. Return `False` if it is gone, or is a schedule's next run."""
    message = timer.schedule.get(arrival)
    if message is None or message.properties.message_id == SCHEDULE_ID:
        return False
    timer.cancel(message, arrival)
    return True


def retry_entry(parts: JobQueue, entry: Entry, description: str) -> bool:
    """Move a failed job to its work queue. Return whether it was still among the failed ones.

    Raises `PreconditionFailed`, with the job's description, if the work queue cannot accept it.
    """
    move = Move(parts.vhost, entry.queue, partial(to_work_queue, parts.vhost, parts.name))
    move.send(entry)
    if move.moved.left:
        raise PreconditionFailed(f"cannot retry {description}: {', '.join(move.moved.left)}")
    return move.moved.count > 0
