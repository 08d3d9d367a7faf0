"""The exchanges and queues in which a work queue's jobs wait, and the broker's job features.

The client declares them when it sends a job with a delay, or retries one. Their names are in
`common.worker_headers`. Callers must hold the broker lock.
"""

from __future__ import annotations

import re
from collections import Counter
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from ..common.worker_headers import DUE, JOB_QOS, JOB_REQUESTS, JOB_TIMERS, STAGES, TIMER
from .exchanges import DelayedExchange
from .queues import BaseQueue

if TYPE_CHECKING:
    from .broker_model import BrokerModel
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


def job_features(broker: BrokerModel) -> str:
    """Return the features that a broker announces to the senders of jobs, separated by spaces."""
    has_timers = broker.journal is not None and not broker.stands_in_for_rabbitmq
    return f"{JOB_REQUESTS} {JOB_TIMERS}" if has_timers else JOB_REQUESTS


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
    for name in {name for name in (*vhost.exchanges, *vhost.queues) if ".delay." in name}:
        if (place := waiting_place(vhost, name)) is None or place.stage is None:
            continue
        holder = place.holder
        counts[place.work_queue] += (
            holder.held
            if isinstance(holder, DelayedExchange)
            else holder.message_count + holder.held_count
        )
    return counts
