"""The schedule of Celery tasks that wait for their ETA."""

from __future__ import annotations

from minibroker import Broker, ManualClock, Properties
from minibroker.testing.celery import ScheduledTask, ScheduledTasks


def test_tasks_start_by_eta_and_then_in_insertion_order() -> None:
    clock, waiting = ManualClock(0), ScheduledTasks()
    clock._attach(waiting)
    begun: list[tuple[str, int]] = []

    def add(name: str, due: int) -> None:
        waiting.add(
            due, ScheduledTask(name, lambda: begun.append((name, clock.now())), lambda: False)
        )

    add("b", 2000)
    add("a", 1000)
    add("c", 2000)
    assert waiting._next_deadline() == 1000
    clock.advance("1.5s")
    assert begun == [("a", 1000)]
    clock.advance("1m")
    assert begun == [("a", 1000), ("b", 2000), ("c", 2000)]
    assert waiting._next_deadline() is None


def test_cancelled_task_does_not_start_and_has_no_deadline() -> None:
    waiting, begun, canceled = ScheduledTasks(), [], False
    waiting.add(1, ScheduledTask("a", lambda: begun.append("a"), lambda: canceled))
    waiting.add(2, ScheduledTask("b", lambda: begun.append("b"), lambda: False))
    canceled = True
    assert waiting._next_deadline() == 2
    waiting._run_due(2)
    assert begun == ["b"]


def test_delivery_is_matched_to_its_task_by_id() -> None:
    waiting = ScheduledTasks()
    with Broker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"", Properties(headers={"id": "1"}))
        channel.publish("", "q", b"")
        entries = [got.entry for _ in range(2) if (got := channel.get("q")) is not None]
        assert [waiting.is_scheduled(entry) for entry in entries] == [False, False]
        waiting.add(1, ScheduledTask("1", lambda: None, lambda: False))
        assert [waiting.is_scheduled(entry) for entry in entries] == [True, False]
        waiting._run_due(1)
        assert [waiting.is_scheduled(entry) for entry in entries] == [False, False]


def test_matching_a_delivery_checks_no_other_tasks() -> None:
    waiting, calls = ScheduledTasks(), []
    for name in map(str, range(100)):
        waiting.add(
            1, ScheduledTask(name, lambda: None, lambda name=name: bool(calls.append(name)))
        )
    with Broker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"", Properties(headers={"id": "7"}))
        assert waiting.is_scheduled(channel.get("q").entry)
    assert calls == ["7"]
