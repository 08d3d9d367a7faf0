"""Celery worker processes on `minibroker+file://`, with no server."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from minibroker import shared

from ...support.freezing import freeze
from ...support.installed import require_module
from ...support.waiting import TIMEOUT, wait_until
from .workers import Application

pytestmark = pytest.mark.filterwarnings("default")  # Celery's own warnings
DATA = "größe 1"


@pytest.fixture
def application(tmp_path: Path) -> Iterator[Application]:
    instance = Application(f"minibroker+file://{tmp_path / DATA}", "shop", tmp_path)
    yield instance
    instance.close()
    shared.stop_if_idle(tmp_path / DATA)


@pytest.mark.sample(1)
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_worker_runs_tasks_before_and_after_the_broker_is_killed(
    application: Application, pool: str
) -> None:
    if pool == "gevent":
        require_module("gevent")
    worker = application.worker(pool)
    results = [application.send("add", number, 1) for number in range(20)]
    assert [each.get(timeout=TIMEOUT) for each in results] == list(range(1, 21))
    assert application.send("flaky", 2).get(timeout=TIMEOUT) == 2  # retries with a countdown

    application.send("blocking", "late ack")
    wait_until(application.notes, "the start of the task")
    application.send("remember", "before", countdown=0.5)
    os.kill(int((application.files / DATA / "lock").read_text().splitlines()[0]), signal.SIGKILL)
    (application.files / "go").touch()
    application.send("remember", "after")
    wait_until(lambda: {"before", "after", "late ack done"} <= {*application.notes()}, "every task")
    assert application.send("add", 2, 3).get(timeout=TIMEOUT) == 5
    assert application.celery.control.inspect(limit=1, timeout=TIMEOUT).stats()
    worker.terminate()
    assert worker.wait(TIMEOUT) == 0


def test_task_of_a_killed_worker_is_requeued_while_its_pool_process_lives(
    application: Application,
) -> None:
    first = application.worker("prefork", 1)
    application.send("blocking", "job")
    (note,) = wait_until(application.notes, "the start of the task")
    child = int(note.split()[1])
    freeze(child)
    try:
        first.kill()
        with application.celery.connection() as connection:
            channel = connection.default_channel
            message = wait_until(lambda: channel.basic_get("shop-tasks"), "the redelivery")
    finally:
        os.killpg(first.pid, signal.SIGKILL)
    assert message.delivery_info["redelivered"]
