"""The delayed message exchange in which a data directory holds a work queue's delayed jobs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...common.worker_headers import DELAY_TIMER, MAX_JOB_DELAY
from ...wire.properties import X_DELAY, parse_delay
from ..message import Message
from .delayed import DelayedExchange

if TYPE_CHECKING:
    from ..queues import BaseQueue


class JobTimer(DelayedExchange):
    """A delayed message exchange that accepts a job's longest delay, unlike RabbitMQ's plugin."""

    __slots__ = ()

    def would_hold(self, message: Message) -> bool:
        """Return whether the message has a valid delay."""
        return 0 < parse_delay(message.headers.get(X_DELAY)) <= MAX_JOB_DELAY


def purge_timer(queue: BaseQueue) -> int:
    """Cancel the jobs of the timer that a queue stands for, if any, and return their number.

    An exchange cannot be purged, so a sender declares a queue with the timer's name.
    """
    timer = queue.vhost.exchanges.get(queue.name)
    if not isinstance(timer, JobTimer):
        return 0
    # An application's own queue and exchange can have such a name.
    is_on_route = queue.settings.dead_letter_routing_key == DELAY_TIMER.sub("", queue.name)
    return timer.purge() if is_on_route else 0
