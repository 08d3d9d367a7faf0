"""A Celery application whose tasks log their activity to files, for the tests in this folder.

Start it with `celery -A celery_app worker`. Environment variables give the broker URL and the file
locations.
"""

from __future__ import annotations

import os
import signal
import time
from importlib import import_module
from pathlib import Path
from typing import Any

__all__ = ["app"]

PREFIX = os.environ["QUEUE_PREFIX"]
FILES = Path(os.environ["FILES"])
TIMEOUT = 30
QUEUE: Any = import_module("kombu").Queue

app: Any = import_module("celery").Celery(
    "celery_app", broker=os.environ["BROKER_URL"], backend=os.environ["RESULT_BACKEND"]
)
app.conf.update(
    task_default_queue=f"{PREFIX}-tasks",
    task_queues=[QUEUE(f"{PREFIX}-tasks", queue_arguments={"x-max-priority": 10})],
    event_queue_prefix=f"{PREFIX}-events",
    control_exchange=f"{PREFIX}-control",
    event_exchange=f"{PREFIX}-event",
    worker_prefetch_multiplier=1,
    broker_connection_retry_on_startup=True,
    worker_cancel_long_running_tasks_on_connection_loss=False,
    result_expires=60,
)


def note(line: str) -> None:
    """Append a line to the notes file."""
    with (FILES / "notes").open("a") as file:
        file.write(f"{line}\n")


def add(x: int, y: int) -> int:
    return x + y


def total(numbers: list[int]) -> int:
    return sum(numbers)


def flaky(self: Any, failures: int) -> int:
    """Fail `failures` times, then return the number of retries."""
    retries: int = self.request.retries
    if retries < failures:
        raise self.retry(exc=ValueError(f"attempt {retries}"))
    return retries


def remember(word: str) -> None:
    note(word)


def crash_once(word: str) -> str:
    """Kill the worker process on the first attempt."""
    note(word)
    if (FILES / "notes").read_text().count(word) == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    return word


def blocking(word: str) -> str:
    """Block until the test creates the file `go`."""
    note(f"{word} {os.getpid()}")
    deadline = time.monotonic() + TIMEOUT
    while not (FILES / "go").exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    note(f"{word} done")
    return word


# Celery's decorators are untyped, so the tasks are registered by calls.
for task in (add, total, remember):
    app.task(task)
app.task(bind=True, max_retries=5, default_retry_delay=0.1)(flaky)
app.task(acks_late=True, reject_on_worker_lost=True)(crash_once)
app.task(acks_late=True)(blocking)
