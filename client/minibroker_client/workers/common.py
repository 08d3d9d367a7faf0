"""The logger, time limits and error that the worker's modules share."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from contextvars import ContextVar

from ..exceptions import ConnectionForced

logger = logging.getLogger("minibroker_client.workers")
CHILD_NAME = "minibroker-child"
"""The name of a worker's child processes in `multiprocessing`."""
MAX_PREFETCH = 65535
"""The largest prefetch limit that AMQP can express."""
POLL_INTERVAL = 0.05
"""Seconds between checks of a condition for which there is no event."""
HOLD_FRACTION = 0.1
"""The part of its consumer timeout or TTL for which a job may be held."""
GRACE = 2.0
"""Seconds for an orderly clean-up, after which a connection or process is ended regardless."""
RETRY_INTERVAL = 5.0
"""Seconds before an operation that keeps failing is repeated, to avoid a tight loop."""
current_run: ContextVar[object] = ContextVar("current_run", default=None)
"""In a job and in the tasks that it has created: the job's `WorkerRun`."""
stop_parent: ContextVar[Callable[[float | None], None] | None] = ContextVar("stop", default=None)
"""During a job in a child process: the function that asks the worker to stop, with a timeout."""


class NoRoomForQueue(ConnectionForced):
    """A backend is too full for a new queue. Unlike its base class, it ends no connection."""


def is_child_process() -> bool:
    """Return whether this is one of the processes in which a worker runs its handlers."""
    multiprocessing = sys.modules.get("multiprocessing")  # slow to import
    return multiprocessing is not None and multiprocessing.current_process().name == CHILD_NAME
