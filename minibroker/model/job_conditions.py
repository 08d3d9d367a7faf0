"""Publishes a job or its outcome if its condition is met: see `minibroker.jobs.conditions`.

All changes happen under one acquisition of the broker lock, so they share a frame of the log. They
take a time that does not depend on the backlog, if an `index` or `maintain` request has come first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

from ..errors import PreconditionFailed
from ..jobs.conditions import OUTCOME, OUTPUT, RESCHEDULE, Condition
from ..jobs.headers import SCHEDULE_DUE
from ..jobs.names import result_queue
from ..jobs.requests import STATES, JobRequest
from ..wire.properties import CONDITION
from .exchanges.delayed import JobTimer
from .exchanges.held_ids import HeldIds
from .job_runs import find_runner
from .jobs import Holder, JobQueue, check_access
from .message import Message
from .origin import other_owner
from .queues import BaseQueue, Entry, Queue, Stream
from .queues.followed_ids import FollowedIds

if TYPE_CHECKING:
    from .channel import Channel
    from .vhost import VHost

type Change = Callable[[], None]
"""A step that follows once the message is stored."""


def take_condition(channel: Channel, message: Message) -> Condition | None:
    """Remove a new message's condition, and return it. Raises `AMQPError` if it is not allowed."""
    headers = dict(message.headers)
    if not channel._confirm_mode or (found := Condition.parse(headers.pop(CONDITION))) is None:
        return None
    if found.kind in {OUTCOME, OUTPUT}:
        channel.connection.access.check("read", "queue", found.queue)
    else:
        check_access(channel.connection, JobRequest("index", found.queue, states=STATES))
    reject_stream(channel.vhost.queues.get(found.queue))
    message.properties = message.properties.replace(headers=headers or None)
    return found


def reject_stream(work: BaseQueue | None) -> None:
    """Raise `PreconditionFailed` for a stream, from which an ack removes no job."""
    if isinstance(work, Stream):
        raise PreconditionFailed(f"stream '{work.name}' has no unique jobs, results or schedules")


def publish_if(channel: Channel, condition: Condition, message: Message, mandatory: bool) -> int:
    """Publish a message if its condition is met, and return its sequence number in either case."""
    vhost, exchange = channel.vhost, channel.exchanges[message.exchange]
    changes = _check(vhost, condition, message.properties.message_id or "")
    if changes is None:
        channel._published = tag = channel._published + 1
        if channel.journal is None:
            channel._on_written(tag, True)
        else:  # the job that it duplicates may not be on disk yet
            channel._confirm_when_written(tag)
        return tag

    def on_stored() -> bool:
        for change in changes:
            change()
        # Like an ack, an outcome need not wait for the disk: without it, the job runs again.
        return condition.kind == OUTCOME

    exchange.published += 1
    channel._on_stored = on_stored
    try:
        return channel._report_and_enqueue(
            message, vhost.router.route(exchange, message), mandatory
        )
    finally:
        channel._on_stored = None


def follow_ids(holder: Holder | None) -> FollowedIds | HeldIds | None:
    """Return the index of a queue or timer, and create it if there is none. A stream has none."""
    if isinstance(holder, JobTimer):
        holder.followed_ids = holder.followed_ids or HeldIds(holder.schedule)
        return holder.followed_ids
    return FollowedIds.of(holder) if isinstance(holder, Queue) else None


def _check(vhost: VHost, condition: Condition, message_id: str) -> list[Change] | None:
    """Return the changes that accompany a message, or `None` if it must be dropped."""
    if condition.kind in {OUTCOME, OUTPUT}:
        return _check_run(vhost, condition, message_id)
    parts = JobQueue.find(vhost, condition.queue)
    waiting = [each for place in parts.places for each in _jobs_in(place, message_id)]
    if condition.kind == RESCHEDULE:
        due = condition.subject
        return [drop for job, drop in waiting if job.headers.get(SCHEDULE_DUE) == due] or None
    if waiting or any(_jobs_in(parts.work, message_id)):
        return None
    queues = [*parts.places, parts.work] if condition.kind == "unfinished" else parts.places
    if any(isinstance(it, Queue) and FollowedIds.of(it).unacked(message_id) for it in queues):
        return None
    finished = (job for each in (parts.results, parts.dead) for job in _jobs_in(each, message_id))
    return [drop for job, drop in finished if other_owner(job, parts.name, vhost) is None]


def _check_run(vhost: VHost, condition: Condition, message_id: str) -> list[Change] | None:
    """Return the changes for a run's output, or `None` if the run is cancelled or requeued."""
    kind, queue, name, tag = condition
    results = vhost.queues.get(result_queue(queue))
    changes = [drop for _, drop in _jobs_in(results, message_id)]
    if not name:
        return changes
    if (runner := find_runner(vhost, name, queue)) is None:
        return None
    if runner.run(tag) is None:  # after a consumer timeout, the worker's ack still removes the job
        return changes if tag in runner.channel.timeouts.overdue else None

    def ack() -> None:
        if (entry := runner.run(tag)) is not None:  # a test's fault may have closed its channel
            runner.channel._ack_with_outcome(entry)

    return [*changes, ack] if kind == OUTCOME else changes


def _jobs_in(holder: Holder | None, message_id: str) -> Iterator[tuple[Message, Change]]:
    """Yield the messages with an ID that no consumer has, each with a function that deletes it."""
    if isinstance(holder, JobTimer):
        while (ids := follow_ids(holder)) and ids.step():
            pass  # only if no `index` request has come first
        for found in holder.held_with_id(message_id):
            yield from ((job, partial(holder.cancel, job, arrival)) for _, arrival, job in found)
    elif isinstance(holder, Queue):
        for seen in FollowedIds.of(holder).queued(message_id):
            yield seen.entry.message, partial(_delete, holder, seen.entry)


def _delete(queue: BaseQueue, entry: Entry) -> None:
    if (found := queue.remove_entry(entry)) is not None:
        if queue.observer is not None:
            queue.observer.on_move(found, queue.original_message(found), (), False)
        queue.settle(found)
        queue.vhost.dead_letters.flush()
