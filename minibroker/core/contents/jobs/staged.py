"""Identifies a job that waits in the stages, each of which gives it another number.

Its due time and its content stay the same, so they form its ref. Only a late timer moves the due
time, by a little.
"""

from __future__ import annotations

from functools import lru_cache

from ....jobs.names import DELAY_ROUTE, DUE, STAGES
from ....model.jobs import JobQueue
from ....model.message import Message
from ....model.queues import BaseQueue, Entry
from ....wire.amqp.encoded_properties import for_reading
from ...refs import Ref
from .scanning import Steps, staged_entries

MAX_DRIFT = 1000
"""Milliseconds by which a job's due time may have moved since its ref was made."""
CLOCK = "0"
"""The incarnation in the ref whose number is the time at which the delayed jobs were counted."""


def staged_ref(due: int, message: Message) -> Ref:
    """Return the ref of a job in a stage."""
    content = for_reading(message.properties).message_id, message.routing_key, bytes(message.body)
    return Ref(due, f"{abs(hash(content)):x}")


def find_staged(parts: JobQueue, ref: Ref) -> Steps[Entry | None]:
    """Return the entry of the job with a ref. The search follows the order of the stages."""
    for queue in parts.delays:
        for batch in staged_entries(queue) if isinstance(queue, BaseQueue) else ():
            near = (each for each in batch if abs(due_time(each) - ref.number) <= MAX_DRIFT)
            for entry in near:
                if staged_ref(ref.number, entry.queue.original_message(entry)) == ref:
                    return entry
            yield
    return None


def due_time(entry: Entry) -> int:
    """Return when a job leaves its last stage, or 0 if it only waits for room in its work queue."""
    stage = entry.queue.part.stage
    leaves = entry.queue.vhost.now() if entry.expires is None else entry.expires
    return 0 if stage == DUE else leaves + time_after(stage, entry.message.routing_key)


def was_sent_before(entry: Entry, time: int) -> bool:
    """Return whether a job has certainly entered its first stage before a time."""
    delay = sum(STAGES.get(each, 0) for each in entry.message.routing_key.split("."))
    return entry.queue.part.stage != DUE and due_time(entry) - delay < time


@lru_cache(maxsize=1024)
def time_after(stage: str, route: str) -> int:
    """Return the milliseconds that a job spends in the stages of its route after `stage`."""
    if not DELAY_ROUTE.fullmatch(route):
        return 0
    return sum(STAGES.get(each, 0) for each in f".{route}".partition(f".{stage}.")[2].split("."))
