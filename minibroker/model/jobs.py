"""The parts of a job queue: the exchanges and queues that hold a work queue's jobs in each state.

The client declares them when it sends a job with a delay, or handles a failed one. Their names are
in `common.worker_headers`. Callers must hold the broker lock.
"""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from ..common.job_requests import JobState
from ..common.worker_headers import (
    DEAD_SUFFIX,
    DUE,
    JOB_QOS,
    JOB_REQUESTS,
    JOB_STATES,
    JOB_TIMERS,
    STAGES,
    TIMER,
)
from .exchanges import DelayedExchange
from .queues import BaseQueue, Queue, QuorumQueue

if TYPE_CHECKING:
    from ..common.job_requests import JobRequest
    from .broker_model import BrokerModel
    from .connection import Connection
    from .vhost import VHost

DELAY_NAME = re.compile(r"(?P<queue>.+)\.delay(?:\.p[0-9]+)?\.(?P<stage>\w+)", re.DOTALL)
RETRY_NAME = re.compile(r"(?P<queue>.+)\.retry\.[0-9]+m?s(?:\.p[0-9]+|\.quorum)?", re.DOTALL)
STAGE_ORDER = {stage: order for order, stage in enumerate((TIMER, *STAGES, DUE))}
"""A job passes through its stages in this order."""


class WaitingPlace(NamedTuple):
    """An exchange or queue that holds jobs until they enter their work queue."""

    work_queue: str
    stage: str | None
    """The last word of the name, or `None` for a retry queue."""
    holder: DelayedExchange | BaseQueue

    @property
    def order(self) -> float:
        """A sort key by which jobs only ever move to later places."""
        return inf if self.stage is None else STAGE_ORDER[self.stage]


@dataclass(slots=True)
class JobQueue:
    """The parts of one job queue that exist now."""

    vhost: VHost
    name: str
    places: list[WaitingPlace]
    """The timers, stages and retry queues, in the order in which jobs pass through them."""
    work: BaseQueue | None
    dead: Queue | None

    @classmethod
    def find(cls, vhost: VHost, name: str) -> JobQueue:
        """Find the parts of a work queue, which need not exist."""
        prefix = f"{name}."
        names = {each for each in (*vhost.exchanges, *vhost.queues) if each.startswith(prefix)}
        found = (waiting_place(vhost, each) for each in sorted(names))
        places = [each for each in found if each is not None and each.work_queue == name]
        places.sort(key=lambda place: place.order)
        dead = vhost.queues.get(name + DEAD_SUFFIX)
        work = vhost.queues.get(name)
        return cls(vhost, name, places, work, dead if isinstance(dead, Queue) else None)

    @property
    def has_own_parts(self) -> bool:
        """Whether a worker or a delayed send has declared anything besides the work queue."""
        return bool(self.places) or self.dead is not None

    @property
    def delays(self) -> list[WaitingPlace]:
        """The timers and stages."""
        return [place for place in self.places if place.stage is not None]

    @property
    def retry_queues(self) -> list[BaseQueue]:
        """The queues in which a worker's retries wait."""
        holders = (place.holder for place in self.places if place.stage is None)
        return [each for each in holders if isinstance(each, BaseQueue)]

    def counts(self) -> dict[JobState, int]:
        """Count the jobs in each state, without reading any message."""
        work, postponed = self.work, _count_postponed(self.vhost)
        own_retries = len(work.delayed) if isinstance(work, QuorumQueue) else 0
        return {
            "delayed": sum(_count_in(place.holder, postponed) for place in self.delays),
            "ready": 0 if work is None else work.message_count,
            "running": 0 if work is None else work.unacked,
            "retrying": own_retries + sum(_count_in(each, postponed) for each in self.retry_queues),
            "failed": 0 if self.dead is None else self.dead.message_count,
        }


def check_access(connection: Connection, request: JobRequest) -> None:
    """Raise `AccessRefused` or `ResourceLocked` unless a connection may make a request.

    The work queue's permission covers its timers, stages and retry queues. Failed jobs require the
    same permissions as peeking at, purging or requeueing their queue.
    """
    access, vhost, dead = connection.access, connection.vhost, request.queue + DEAD_SUFFIX
    access.check("read", "queue", request.queue)
    if "failed" in request.states:
        access.check("read", "queue", dead)
    if request.operation == "retry":
        access.check("write", "exchange", "")
    for state, name in ("ready", request.queue), ("running", request.queue), ("failed", dead):
        if state in request.states and name in vhost.queues:
            vhost.declarations.queue(name, connection)  # it may be exclusive


def job_features(broker: BrokerModel) -> str:
    """Return the features that a broker announces to the senders of jobs, separated by spaces."""
    has_timers = broker.journal is not None and not broker.stands_in_for_rabbitmq
    return f"{JOB_REQUESTS} {JOB_STATES}" + (f" {JOB_TIMERS}" if has_timers else "")


def native_job_features(broker: BrokerModel) -> str:
    """Return the features of MiniBroker's own transports. Over AMQP, workers act as on RabbitMQ."""
    return job_features(broker) + ("" if broker.stands_in_for_rabbitmq else f" {JOB_QOS}")


def waiting_place(vhost: VHost, name: str) -> WaitingPlace | None:
    """Return the timer exchange, stage queue or retry queue with a name, if there is one."""
    found = DELAY_NAME.fullmatch(name) or RETRY_NAME.fullmatch(name)
    if found is None:
        return None
    work_queue, stage = found["queue"], found.groupdict().get("stage")
    if stage == TIMER:
        timer = vhost.exchanges.get(name)
        return (
            WaitingPlace(work_queue, stage, timer) if isinstance(timer, DelayedExchange) else None
        )
    queue = vhost.queues.get(name)
    if queue is None or not (stage is None or stage in STAGE_ORDER):
        return None
    # An application's own queue can have such a name.
    target = queue.settings.dead_letter_exchange, queue.settings.dead_letter_routing_key
    is_on_route = target == ("", work_queue) or (stage in STAGES and target == (name, None))
    return WaitingPlace(work_queue, stage, queue) if is_on_route else None


def count_delayed_jobs(vhost: VHost) -> Counter[str]:
    """Count the delayed jobs of each work queue, without reading any message."""
    counts: Counter[str] = Counter()
    postponed = _count_postponed(vhost)
    for name in {name for name in (*vhost.exchanges, *vhost.queues) if ".delay." in name}:
        if (place := waiting_place(vhost, name)) is not None and place.stage is not None:
            counts[place.work_queue] += _count_in(place.holder, postponed)
    return counts


def _count_postponed(vhost: VHost) -> Counter[BaseQueue]:
    """Count the expired entries that stay in each queue until the disk has space."""
    return Counter(entry.queue for entry, _ in vhost.dead_letters.postponed)


def _count_in(holder: DelayedExchange | BaseQueue, postponed: Counter[BaseQueue]) -> int:
    if isinstance(holder, DelayedExchange):
        return holder.held
    return holder.message_count + holder.held_count + postponed[holder]
