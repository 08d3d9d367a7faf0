"""An in-process Celery application with its tasks, and workers in threads."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.testing import TestBroker

TIMEOUT = 100
"""Seconds: more than anything here takes."""

Work = Any


class Application:
    """A Celery application on the broker of a test, and what its tasks have done."""

    def __init__(self, broker: TestBroker) -> None:
        celery: Any = pytest.importorskip("celery")
        self.broker = broker
        self.done: list[Any] = []
        self.gate = threading.Event()
        self.started = threading.Event()
        self.app: Any = celery.Celery("shop", broker="minibroker+memory://", backend="rpc://")
        self.app.conf.update(
            task_queue_max_priority=9,
            worker_prefetch_multiplier=1,
            broker_connection_retry_on_startup=True,
            control_queue_durable=False,
        )
        self._make_tasks()

    def task(self, name: str, function: Any, **options: Any) -> Any:
        """A task of this application alone."""
        return self.app.task(name=name, shared=False, **options)(function)

    def _make_tasks(self) -> None:  # Celery takes plain functions alone
        def add(a: int, b: int) -> int:
            return a + b

        def note(what: Any) -> None:
            self.done.append(what)

        def flaky(task: Any, failures: int, countdown: float) -> int:
            retries = int(task.request.retries)
            self.done.append(retries)
            if retries < failures:
                raise task.retry(countdown=countdown)
            return retries

        def slow() -> str:
            self.started.set()
            assert self.gate.wait(TIMEOUT)
            return "done"

        self.add = self.task("add", add)
        self.note = self.task("note", note)
        self.flaky = self.task("flaky", flaky, bind=True, max_retries=5)
        self.slow = self.task("slow", slow, acks_late=True)

    @contextmanager
    def worker(self, pool: str = "solo", **options: Any) -> Iterator[Any]:
        """A worker in a thread of this process."""
        testing: Any = import_module("celery.contrib.testing.worker")
        options = {"concurrency": 2, "perform_ping_check": False, "loglevel": "ERROR", **options}
        with testing.start_worker(self.app, pool=pool, **options) as started:
            yield started


@pytest.fixture(scope="module", autouse=True)
def _no_sockets_for_others(leaves_sockets: None) -> None:
    """Celery leaves them to the collector."""


@pytest.fixture
def application(behind_the_url: TestBroker) -> Iterator[Application]:
    state: Any = pytest.importorskip("celery._state")
    pools: Any = import_module("kombu.pools")
    made = Application(behind_the_url)
    yield made
    made.app.close()
    pools.reset()  # the next application with the same URL would get closed ones
    state._deregister_app(made.app)
    state._set_current_app(None)


@pytest.fixture
def inspect(application: Application) -> Callable[..., Any]:
    """Celery's inspector of one worker: it waits for one answer."""
    return lambda **options: application.app.control.inspect(limit=1, timeout=TIMEOUT, **options)
