"""Fixtures: a Celery application on a broker with a manual clock, and workers in threads."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import ManualClock
from minibroker.kombu import use
from minibroker.testing import TestBroker

if TYPE_CHECKING:
    from datetime import datetime

celery: Any = pytest.importorskip("celery")


class Application:
    """A Celery application with one task, which records its runs with the broker's time."""

    def __init__(self, broker: TestBroker, clock: ManualClock, url: str) -> None:
        self.broker = broker
        self.clock = clock
        self.done: list[tuple[object, int]] = []
        self.app: Any = celery.Celery("shop", broker=url)
        self.app.conf.update(broker_connection_retry_on_startup=True, timezone="Europe/Rome")
        start = clock.now()

        def note(label: object) -> None:
            self.done.append((label, (clock.now() - start) // 1000))

        self.note = self.app.task(name="note", shared=False)(note)

    @contextmanager
    def worker(self, **options: Any) -> Iterator[Any]:
        """Run a worker in a thread of this process."""
        testing: Any = import_module("celery.contrib.testing.worker")
        options = {"perform_ping_check": False, "loglevel": "ERROR", **options}
        with testing.start_worker(self.app, **options) as started:
            yield started

    def send(self, label: object, **options: int | datetime) -> None:
        """Send the task, with a countdown or another option."""
        self.note.apply_async((label,), **options)


@pytest.fixture(scope="module", autouse=True)
def _collect_leaked_sockets(collect_leaked_sockets: None) -> None:
    """Collect the sockets that Celery leaves open."""


@pytest.fixture
def clock() -> ManualClock:
    """Return a manual clock set to 2030-01-01 00:00 UTC."""
    return ManualClock(1_893_456_000_000)


@pytest.fixture
def broker(clock: ManualClock) -> Iterator[TestBroker]:
    """Yield a test broker, and make Kombu's in-process transport use it."""
    with TestBroker(clock=clock) as broker, use(broker):
        yield broker


@pytest.fixture(params=["in process", "over a socket"])
def application(
    broker: TestBroker, clock: ManualClock, request: pytest.FixtureRequest
) -> Iterator[Application]:
    """Yield an application that connects to the broker in-process or over TCP."""
    state: Any = import_module("celery._state")
    pools: Any = import_module("kombu.pools")
    url = "minibroker+memory://" if request.param == "in process" else broker.url
    application = Application(broker, clock, url)
    yield application
    application.app.close()
    pools.reset()  # or the next application with this URL would get closed connections
    state._deregister_app(application.app)
    state._set_current_app(None)
