"""An in-process Celery application with its tasks, and workers in threads."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.testing import TestBroker


Work = Any


class Application:
    """A Celery application on the test's broker, with a record of its tasks' activity."""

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
        """Register a task with this application only."""
        return self.app.task(name=name, shared=False, **options)(function)

    def _make_tasks(self) -> None:  # Celery accepts only plain functions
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
        """Run a worker in a thread."""
        testing: Any = import_module("celery.contrib.testing.worker")
        options = {"concurrency": 2, "perform_ping_check": False, "loglevel": "ERROR", **options}
        with testing.start_worker(self.app, pool=pool, **options) as started:
            yield started


@pytest.fixture(scope="module", autouse=True)
def _collect_leaked_sockets(collect_leaked_sockets: None) -> None:
    """Collect Celery's leaked sockets after each module."""


@pytest.fixture
def application(default_broker: TestBroker) -> Iterator[Application]:
    state: Any = pytest.importorskip("celery._state")
    pools: Any = import_module("kombu.pools")
    instance = Application(default_broker)
    yield instance
    instance.app.close()
    pools.reset()  # the next application with the same URL would get closed pools
    state._deregister_app(instance.app)
    state._set_current_app(None)


@pytest.fixture
def inspect(application: Application) -> Callable[..., Any]:
    """Return a factory for Celery inspectors that wait for one worker's reply."""
    return lambda **options: application.app.control.inspect(limit=1, timeout=TIMEOUT, **options)
