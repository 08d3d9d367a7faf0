"""Makes a Celery application and its workers follow the clock of a test broker."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from heapq import heappop, heappush
from importlib import import_module
from itertools import count
from typing import Any
from unittest.mock import patch

from ..clock import ManualClock
from ..common.unix_time import EPOCH
from ..model.queues import Entry
from .formatting import section
from .kit_broker import TestBroker
from .patches.program_time import as_datetime
from .settling.settler import NotSettled
from .waiting.activity import KEEPS_CHANGING, Busy, Scope
from .waiting.deadline import Deadline

__all__ = ["follow_clock"]

bootsteps: Any = import_module("celery.bootsteps")
requests: Any = import_module("celery.worker.request")
state: Any = import_module("celery.worker.state")
strategy: Any = import_module("celery.worker.strategy")
MILLISECOND = timedelta(milliseconds=1)
TASK_POLL_INTERVAL = 0.001
"""Seconds between checks for running tasks."""
WORKER_POLL_INTERVAL = 0.01
"""Seconds between a worker's checks for due tasks. Its loop would otherwise sleep for up to a
second, even during shutdown, and cannot be woken from another thread.
"""


@contextmanager
def follow_clock(app: Any, broker: TestBroker, timeout: float | None = None) -> Iterator[None]:
    """Make a Celery application and its workers in this process follow the clock of `broker`.

    Enter this context manager before starting the workers. While it is active:

    - `countdown`, `eta`, `expires` and retry delays use the broker's clock. For example,
      `broker.clock.advance("20m")` runs a task that was scheduled 15 minutes ahead. The clock waits
      for each task to finish, so messages that the task sends also arrive on time. `advance` raises
      `NotSettled` if a task does not finish within `timeout`.
    - `broker.settle()` waits for tasks that are running in this process, even though Celery acks
      them when they start. It does not wait for tasks that are scheduled for later.

    Time limits, rate limits, worker heartbeats and result timeouts still use real time. With
    `--minibroker-real`, the test is skipped.

    Args:
        app: The Celery application.
        broker: The test broker that the application connects to.
        timeout: Maximum time for the clock to wait for running tasks, in seconds. `None` uses the
            default timeout; see `set_default_timeout`.

    Raises:
        ValueError: The broker's clock is not a `ManualClock`.
    """
    clock = broker._require_manual_clock("follow_clock()")
    waiting = ScheduledTasks()
    pause = partial(_wait_for_tasks, broker, timeout)
    step = type("ClockStep", (ClockStep,), {"clock": clock, "waiting": waiting})

    def now() -> datetime:
        return as_datetime(clock.now()).astimezone(app.timezone)

    with ExitStack() as stack:
        stack.enter_context(patch.object(app, "now", now))
        stack.enter_context(
            patch.object(requests.Request, "maybe_expire", _make_maybe_expire(app, clock))
        )
        stack.enter_context(patch.object(strategy, "to_timestamp", _nonzero_timestamp))
        steps: set[type] = app.steps["consumer"]
        steps.add(step)
        stack.callback(steps.discard, step)
        clock._attach(waiting)
        stack.callback(clock._detach, waiting)
        clock._settle_hooks.append(pause)
        stack.callback(clock._settle_hooks.remove, pause)
        stack.enter_context(
            broker._activity.customized(waiting.is_scheduled, lambda: _running_tasks(app))
        )
        yield


def _nonzero_timestamp(*moment: Any, real: Any = strategy.to_timestamp) -> float:
    """Convert a task's ETA to the worker's timestamp, which counts from system boot.

    An ETA before boot converts to 0, which Celery would treat as having no ETA.
    """
    timestamp: float = real(*moment)
    return timestamp or 0.001


def _make_maybe_expire(app: Any, clock: ManualClock) -> Any:
    real = requests.Request.maybe_expire

    def maybe_expire(request: Any) -> bool | None:
        """Revoke the task if it has expired. Tasks of other applications use real time."""
        if request.app is not app:
            expired: bool | None = real(request)
            return expired
        if not request.expires or as_datetime(clock.now()) <= request.expires:
            return None
        state.revoked.add(request.id)
        return True

    return maybe_expire


class ClockStep(bootsteps.StartStopStep):  # type: ignore[misc]  # Celery has no type hints
    """A worker bootstep that schedules ETA tasks on the test's clock.

    Celery creates it before the worker connects, and therefore before the worker's timer is first
    used.
    """

    clock: ManualClock
    waiting: ScheduledTasks

    def __init__(self, consumer: Any, **kwargs: Any) -> None:
        super().__init__(consumer, **kwargs)
        self.timer = consumer.timer
        self.due: deque[Any] = deque()
        """Timer entries that are due, for the worker's loop to run."""
        self.polling = False
        self.timer.call_at = self.call_at

    def start(self, consumer: Any) -> None:
        """Start polling for due tasks in a worker without an event loop, whose timer
        has a thread.
        """
        if consumer.hub is None and not self.polling:
            self.polling = True
            self.timer.call_repeatedly(WORKER_POLL_INTERVAL, self.run_due)

    def register_with_event_loop(self, consumer: Any, hub: Any) -> None:
        """Start polling for due tasks when the worker's event loop starts or reconnects."""
        hub.timer.call_repeatedly(WORKER_POLL_INTERVAL, self.run_due)

    def run_due(self) -> None:
        """Start the tasks that are due. Runs in the worker's thread."""
        while self.due:
            entry = self.due.popleft()
            if not entry.canceled:  # canceled if the connection was lost in the meantime
                entry()

    def call_at(
        self, eta: float, fun: Any, args: Any = (), kwargs: Any = None, priority: int = 0
    ) -> Any:
        """Schedule a task on the test's clock, in place of the timer's `call_at`.

        The worker calls this method only for tasks with an ETA.
        """
        (request, *_) = args
        entry = self.timer.Entry(fun, args, kwargs)
        due = -(-(request.eta - EPOCH) // MILLISECOND)
        task = ScheduledTask(
            request.id, lambda: self.due.append(entry), lambda: bool(entry.canceled)
        )
        if due <= self.clock.now():
            task.begin()
        else:
            self.waiting.add(due, task)
        return entry


@dataclass(slots=True, eq=False)
class ScheduledTask:
    """A task that is waiting for its ETA."""

    id: str
    begin: Callable[[], object]
    """Hands the task to its worker. May be called from any thread and must not block."""
    canceled: Callable[[], bool]
    """Returns whether the worker has cancelled the task."""


class ScheduledTasks:
    """The tasks that a `ManualClock` starts when they become due. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._tasks: list[tuple[int, int, ScheduledTask]] = []
        self._by_id: dict[str, set[ScheduledTask]] = {}
        self._numbers = count()

    def add(self, due: int, task: ScheduledTask) -> None:
        """Schedule a task for `due`, in milliseconds since the epoch."""
        with self._lock:
            heappush(self._tasks, (due, next(self._numbers), task))
            self._by_id.setdefault(task.id, set()).add(task)

    def _pop_first(self) -> ScheduledTask:
        _, _, task = heappop(self._tasks)
        self._by_id[task.id].remove(task)
        if not self._by_id[task.id]:
            del self._by_id[task.id]
        return task

    def _next_deadline(self) -> int | None:
        """Return the time at which the next task is due, or `None` if there is none."""
        with self._lock:
            while self._tasks and self._tasks[0][2].canceled():
                self._pop_first()
            return self._tasks[0][0] if self._tasks else None

    def _run_due(self, now: int) -> None:
        """Start the tasks that are due at `now`."""
        with self._lock:
            while self._tasks and self._tasks[0][0] <= now:
                task = self._pop_first()
                if not task.canceled():
                    task.begin()

    def is_scheduled(self, entry: Entry) -> bool:
        """Return whether a delivery belongs to a task that is waiting for its ETA."""
        with self._lock:
            tasks = self._by_id.get(str(entry.message.headers.get("id")), ())
            return any(not task.canceled() for task in tasks)


def _running_tasks(app: Any) -> list[str]:
    """Describe the tasks that workers in this process are running or are about to run."""
    return [
        f"task {request.name}[{request.id}] is running in a worker"
        for request in list(state.reserved_requests)
        if request.app is app
    ]


def _wait_for_tasks(broker: TestBroker, timeout: float | None) -> bool:
    """Block until the only remaining tasks are those scheduled for later.

    Returns:
        Whether it was necessary to wait.

    Raises:
        NotSettled: Tasks were still in progress after `timeout` seconds.
    """
    kinds = Busy.UNACKED | Busy.TASKS | Busy.TO_BROKER
    scope = Scope(kinds, counts=lambda _, entry: "task" in entry.message.headers)
    deadline, waited = Deadline(timeout), False
    while reasons := list(broker._activity.reasons(scope)):
        if not deadline.pause(TASK_POLL_INTERVAL):
            if reasons == [KEEPS_CHANGING]:  # other clients are busy
                break
            still = f"did not finish within {deadline.seconds} seconds"
            heading = f"cannot advance the clock, because tasks {still}"
            raise NotSettled("\n".join(section(heading, reasons)))
        waited = True
    return waited
