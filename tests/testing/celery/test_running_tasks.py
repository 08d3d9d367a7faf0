"""Waiting for Celery tasks that are running in this process."""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.testing.celery import follow_clock
from minibroker.testing.settling.settler import NotSettled
from minibroker.testing.waiting import deadline

if TYPE_CHECKING:
    from .conftest import Application

pytestmark = pytest.mark.filterwarnings("default")  # Celery's own warnings are not errors


@pytest.mark.integration
def test_settle_waits_for_tasks_that_were_acked_early(
    application: Application,
) -> None:
    started, gate = threading.Event(), threading.Event()

    def slow() -> None:
        started.set()
        assert gate.wait(100)
        application.done.append(("slow", 0))

    task = application.app.task(name="slow", shared=False)(slow)
    with follow_clock(application.app, application.broker), application.worker(pool="threads"):
        result = task.delay()
        assert started.wait(100)
        with pytest.raises(NotSettled) as failed:
            application.broker.settle(timeout=0)
        assert f"task slow[{result.id}] is running in a worker" in str(failed.value)
        gate.set()
        application.broker.settle()
        assert application.done == [("slow", 0)]


def test_clock_timeout_names_the_stuck_task(
    application: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, gate = threading.Event(), threading.Event()
    # Freeze the deadline's clock until the task has started, however long that takes.
    monkeypatch.setattr(
        deadline, "monotonic", lambda: time.monotonic() if started.is_set() else 0.0
    )

    def stuck() -> None:
        started.set()
        gate.wait(100)

    task = application.app.task(name="stuck", shared=False)(stuck)
    with (
        follow_clock(application.app, application.broker, timeout=0.1),
        application.worker(pool="threads"),
    ):
        result = task.apply_async(countdown=5)
        with pytest.raises(NotSettled) as failed:
            application.clock.advance("1m")
        gate.set()
    first, *reasons = str(failed.value).splitlines()
    assert first == "cannot advance the clock, because tasks did not finish within 0.1 seconds:"
    assert (
        f"  task stuck[{result.id}] is running in a worker" in reasons
    )  # the server may be busy, too


def test_clock_waits_for_a_task_sent_just_before_another_ends(
    application: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    channel = application.broker.connect().channel()
    channel.declare_queue("q")
    channel.consume("q")
    to_send = [Properties(headers={"task": "next"})]

    def running(_: object) -> list[str]:  # the last task ends during this check
        while to_send:
            channel.publish("", "q", b"", to_send.pop())
        return []

    monkeypatch.setattr("minibroker.testing.celery._running_tasks", running)
    with follow_clock(application.app, application.broker, timeout=0.01):
        pause = application.clock._settle_hooks[-1]
        with pytest.raises(NotSettled, match="holds 1 unacked from queue 'q'"):
            pause()
