"""Lets a Celery application and its workers live by the clock of a broker under test."""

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
from ..model.queues import Entry
from ..wire.amqp.table import EPOCH
from .kit_broker import TestBroker
from .patches.program_time import as_datetime
from .texts import section
from .waiting.deadline import Deadline
from .waiting.settling import NotSettled
from .waiting.unread_bytes import unread_by

__all__ = ["follow_clock"]

bootsteps: Any = import_module("celery.bootsteps")
requests: Any = import_module("celery.worker.request")
state: Any = import_module("celery.worker.state")
strategy: Any = import_module("celery.worker.strategy")
MILLISECOND = timedelta(milliseconds=1)
PAUSE = 0.001
"""Seconds between two looks at the tasks that run."""
LOOK = 0.01
"""Seconds after which a worker looks for what is due. Its loop would otherwise sleep for up to a
second, also when it is to end, and cannot be woken by another thread."""


@contextmanager
def follow_clock(app: Any, broker: TestBroker, timeout: float | None = None) -> Iterator[None]:
    """Let a Celery application and its workers in this process live by the clock of `broker`.

    Begin it before the workers are started. While it lasts

    - `countdown`, `eta`, `expires` and the delays of retries are by that clock: on the way of
      `broker.clock.advance("20m")` what was to run in a quarter of an hour runs. The clock waits
      for each task, for up to `timeout` seconds (None: see `set_patience`), and so what it sends
      is there in time, too;
    - `broker.settle()` waits for the tasks that run in workers of this process, though they are
      acked when they begin, and does not wait for those whose time is still to come.

    What is not Celery's idea of now stays real: time limits, rate limits, the heartbeats of
    workers, timeouts of results.

    Raises ValueError unless the clock of the broker is a `ManualClock`; on a real broker, with
    `--minibroker-real`, it skips the test. `advance` raises
    NotSettled for a task that does not end in time.
    """
    clock = broker.clock
    if not isinstance(clock, ManualClock):
        getattr(clock, "advance", None)  # that of a real broker skips the test
        raise ValueError(
            f"follow_clock needs a broker with a ManualClock, which a test moves, not {clock!r}"
        )
    waiting = WaitingTasks()
    pause = partial(_wait_for_tasks, app, broker, waiting, timeout)
    step = type("ClockStep", (ClockStep,), {"clock": clock, "waiting": waiting})

    def now() -> datetime:
        return as_datetime(clock.now()).astimezone(app.timezone)

    with ExitStack() as stack:
        stack.enter_context(patch.object(app, "now", now))
        stack.enter_context(patch.object(requests.Request, "maybe_expire", _expiring(app, clock)))
        stack.enter_context(patch.object(strategy, "to_timestamp", _never_zero))
        steps: set[type] = app.steps["consumer"]
        steps.add(step)
        stack.callback(steps.discard, step)
        clock.attach(waiting)
        stack.callback(clock.detach, waiting)
        clock.pauses.append(pause)
        stack.callback(clock.pauses.remove, pause)
        stack.enter_context(broker.settler.knowing(waiting.has, lambda: _running_tasks(app)))
        yield


def _never_zero(*moment: Any, real: Any = strategy.to_timestamp) -> float:
    """When a task is due, as workers count: from the start of the machine.

    Whatever was due before that is 0, which they take for no time at all.
    """
    timestamp: float = real(*moment)
    return timestamp or 0.001


def _expiring(app: Any, clock: ManualClock) -> Any:
    real = requests.Request.maybe_expire

    def maybe_expire(request: Any) -> bool | None:
        """Whether a task is too old to begin; of another application, by the real time."""
        if request.app is not app:
            expired: bool | None = real(request)
            return expired
        if not request.expires or as_datetime(clock.now()) <= request.expires:
            return None
        state.revoked.add(request.id)
        return True

    return maybe_expire


class ClockStep(bootsteps.StartStopStep):  # type: ignore[misc]  # Celery has no type hints
    """A step of a worker's start: from here on the test's clock says when a task's time has come.

    Celery makes it before the worker is connected, and so before its timer is asked for anything.
    """

    clock: ManualClock
    waiting: WaitingTasks

    def __init__(self, consumer: Any, **kwargs: Any) -> None:
        super().__init__(consumer, **kwargs)
        self.timer = consumer.timer
        self.due: deque[Any] = deque()
        """Entries of the timer that the loop of the worker is to run."""
        self.looking = False
        self.timer.call_at = self.call_at

    def start(self, consumer: Any) -> None:
        """The worker is connected. Without a loop its timer has a thread."""
        if consumer.hub is None and not self.looking:
            self.looking = True
            self.timer.call_repeatedly(LOOK, self.run_due)

    def register_with_event_loop(self, consumer: Any, hub: Any) -> None:
        """The loop of the worker begins, for the first time or connected anew."""
        hub.timer.call_repeatedly(LOOK, self.run_due)

    def run_due(self) -> None:
        """Begin the tasks whose time has come. In the thread of the worker."""
        while self.due:
            entry = self.due.popleft()
            if not entry.canceled:  # it is, when the connection was lost meanwhile
                entry()

    def call_at(
        self, eta: float, fun: Any, args: Any = (), kwargs: Any = None, priority: int = 0
    ) -> Any:
        """Of a timer. The worker calls it for tasks whose time has not come, and only for them."""
        (request, *_) = args
        entry = self.timer.Entry(fun, args, kwargs)
        due = -(-(request.eta - EPOCH) // MILLISECOND)
        task = Task(request.id, lambda: self.due.append(entry), lambda: bool(entry.canceled))
        if due <= self.clock.now():
            task.begin()
        else:
            self.waiting.add(due, task)
        return entry


@dataclass(slots=True, eq=False)
class Task:
    """A task whose time has not come yet."""

    id: str
    begin: Callable[[], object]
    """Hands it to its worker. Called by any thread, and must not wait."""
    canceled: Callable[[], bool]
    """Whether its worker has given it up."""


class WaitingTasks:
    """What a `ManualClock` drives: each task begins when its time has come. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._tasks: list[tuple[int, int, Task]] = []
        self._by_id: dict[str, set[Task]] = {}
        self._numbers = count()

    def add(self, due: int, task: Task) -> None:
        """Let a task wait until `due`, in milliseconds since the epoch."""
        with self._lock:
            heappush(self._tasks, (due, next(self._numbers), task))
            self._by_id.setdefault(task.id, set()).add(task)

    def _take_first(self) -> Task:
        _, _, task = heappop(self._tasks)
        self._by_id[task.id].remove(task)
        if not self._by_id[task.id]:
            del self._by_id[task.id]
        return task

    def next_deadline(self) -> int | None:
        """When the next task is due."""
        with self._lock:
            while self._tasks and self._tasks[0][2].canceled():
                self._take_first()
            return self._tasks[0][0] if self._tasks else None

    def run_due(self, now: int) -> None:
        """Begin the tasks that are due."""
        with self._lock:
            while self._tasks and self._tasks[0][0] <= now:
                task = self._take_first()
                if not task.canceled():
                    task.begin()

    def has(self, entry: Entry) -> bool:
        """Whether a delivery is that of a task that waits."""
        with self._lock:
            tasks = self._by_id.get(str(entry.message.headers.get("id")), ())
            return any(not task.canceled() for task in tasks)


def _running_tasks(app: Any) -> list[str]:
    """Tasks that workers of this process have begun, or are about to."""
    return [
        f"task {request.name}[{request.id}] runs in a worker"
        for request in list(state.reserved_requests)
        if request.app is app
    ]


def _wait_for_tasks(
    app: Any, broker: TestBroker, waiting: WaitingTasks, timeout: float | None
) -> bool:
    """Return when no task is under way but those that wait for their time; whether there was one.

    Raises NotSettled after `timeout` seconds, with what they are.
    """
    deadline, waited = Deadline(timeout), False
    while True:
        before = broker.recorder.changes  # a task may go on, or send another, between the looks
        reasons = _unacked(broker, waiting) + _running_tasks(app) + unread_by(broker.hosted)
        if not reasons and (broker.recorder.changes == before or not deadline.left):
            return waited
        if reasons and not deadline.pause(PAUSE):
            still = f"after {deadline.seconds} seconds there are still"
            raise NotSettled("\n".join(section(f"the clock waits for tasks, and {still}", reasons)))
        waited = True


def _unacked(broker: TestBroker, waiting: WaitingTasks) -> list[str]:
    with broker.model.guard:
        return [
            f"task {entry.message.headers['task']!r} is unacked"
            for vhost in broker.vhosts.values()
            for entry in vhost.handed_out()
            if "task" in entry.message.headers and not waiting.has(entry)
        ]
