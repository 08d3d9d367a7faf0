"""Celery with `follow_clock`: countdowns, ETAs, retries and expiration use the broker's clock."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import ManualClock, SystemClock
from minibroker.kombu import use
from minibroker.testing import TestBroker
from minibroker.testing.celery import follow_clock

if TYPE_CHECKING:
    from .conftest import Application

pytestmark = pytest.mark.filterwarnings("default")  # Celery's own warnings are not errors


@pytest.mark.integration
@pytest.mark.parametrize("pool", ["solo", "threads"])
def test_countdown_ends_when_the_clock_is_advanced(
    application: Application, clock: ManualClock, pool: str
) -> None:
    broker = application.broker
    with follow_clock(application.app, broker), application.worker(pool=pool):
        application.send("late", countdown=1200)
        application.send("at once")
        broker.settle()
        assert application.done == [("at once", 0)]
        clock.advance("19m59s")
        broker.settle()
        assert len(application.done) == 1
        clock.advance("1s")
        broker.settle()
        assert application.done == [("at once", 0), ("late", 1200)]


@pytest.mark.integration
@pytest.mark.parametrize("application", ["in process"], indirect=True)
def test_a_worker_without_an_event_loop_follows_the_clock_too(
    application: Application, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    # By default, this worker waits two seconds before it sends acks or checks for shutdown.
    monkeypatch.setattr(
        "minibroker.kombu.Transport.drain_events", lambda _, own, **__: own.drain_events(0.01)
    )
    with (
        follow_clock(application.app, application.broker),
        application.worker(use_eventloop=False),  # as on Windows
    ):
        application.send("late", countdown=60)
        clock.advance("2m")
        assert application.done == [("late", 60)]


@pytest.mark.parametrize("application", ["in process"], indirect=True)
def test_clock_may_be_earlier_than_system_boot(
    application: Application,
) -> None:
    clock = ManualClock(0)
    with (
        TestBroker(clock=clock) as broker,
        use(broker),
        follow_clock(application.app, broker),
        application.worker(),
    ):
        application.send("late", countdown=60)
        broker.settle()
        assert application.done == []
        clock.advance("1m")
        assert [label for label, _ in application.done] == ["late"]


@pytest.mark.sample(1)
@pytest.mark.integration
def test_retries_run_on_time_during_one_long_advance(
    application: Application, clock: ManualClock
) -> None:
    def flaky(task: Any) -> None:
        application.done.append((task.request.retries, clock.now() - 1_893_456_000_000))
        if task.request.retries < task.max_retries:
            raise task.retry(countdown=60 * 10**task.request.retries)

    options: dict[str, Any] = {"bind": True, "max_retries": 2, "acks_late": True}
    task = application.app.task(name="flaky", shared=False, **options)(flaky)
    with follow_clock(application.app, application.broker), application.worker():
        task.delay()
        clock.advance("1d")
    assert application.done == [(0, 0), (1, 60_000), (2, 660_000)]


@pytest.mark.integration
def test_tasks_start_in_eta_order(application: Application, clock: ManualClock) -> None:
    with follow_clock(application.app, application.broker), application.worker():
        for seconds in (30, 10, 20):
            application.send(seconds, countdown=seconds)
        clock.advance("1h")
        assert application.done == [(10, 10), (20, 20), (30, 30)]


@pytest.mark.integration
def test_eta_uses_the_broker_clock(application: Application, clock: ManualClock) -> None:
    with follow_clock(application.app, application.broker), application.worker():
        assert application.app.now() == datetime(2030, 1, 1, tzinfo=UTC)
        application.send("aware", eta=datetime(2030, 1, 1, 0, 20, tzinfo=UTC))
        application.send("naive", eta=datetime(2030, 1, 1, 0, 10))  # noqa: DTZ001 -- means UTC
        application.send("past", eta=datetime(2029, 12, 31, tzinfo=UTC))
        application.broker.settle()
        assert application.done == [("past", 0)]
        clock.advance("10m")
        application.broker.settle()
        assert application.done[1:] == [("naive", 600)]
        clock.advance("10m")
        application.broker.settle()
        assert application.done[2:] == [("aware", 1200)]


def test_countdown_beyond_the_consumer_timeout_fails_as_on_rabbitmq(
    application: Application, clock: ManualClock
) -> None:
    with follow_clock(application.app, application.broker), application.worker() as worker:
        application.send("late", countdown=3600)
        application.broker.settle()
        application.broker.assert_queue("celery", ready=0, unacked=1)
        clock.advance("30m")
        application.broker.settle()
        application.broker.assert_queue("celery", ready=1, unacked=0)
        assert application.done == []
        assert worker.blueprint is not None


@pytest.mark.integration
def test_task_that_expires_before_its_eta_does_not_run(
    application: Application, clock: ManualClock
) -> None:
    with follow_clock(application.app, application.broker), application.worker():
        application.send("too late", countdown=60, expires=30)
        application.send("in time", countdown=60, expires=90)
        application.broker.settle()
        clock.advance("1m")
        application.broker.settle()
        assert [label for label, _ in application.done] == ["in time"]


def test_patches_are_removed_on_exit(application: Application) -> None:
    steps = set(application.app.steps["consumer"])
    requests: Any = pytest.importorskip("celery.worker.request")
    expire = requests.Request.maybe_expire
    with follow_clock(application.app, application.broker):
        assert application.app.now().year == 2030
        assert application.app.steps["consumer"] != steps
    assert application.app.now().year < 2030
    assert application.app.steps["consumer"] == steps
    assert requests.Request.maybe_expire is expire


def test_system_clock_is_rejected(application: Application) -> None:
    with (
        TestBroker(clock=SystemClock()) as broker,
        pytest.raises(ValueError, match="^follow_clock[(][)] requires a broker with a ManualClock"),
        follow_clock(application.app, broker),
    ):
        pass
