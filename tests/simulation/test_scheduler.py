"""The deterministic, seeded thread scheduler of the simulation."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from itertools import count
from random import Random

import pytest

from minibroker.common import time_slices

from .run import run
from .scheduler import Scheduler, Stuck
from .world import World


def run_threads(seed):
    """Run three threads that share a lock and a condition. Return their trace and end time."""
    scheduler, trace = Scheduler(Random(seed)), []
    lock = scheduler.RLock()
    changed = scheduler.Condition(lock)

    def record(name):
        for number in range(3):
            with lock:
                trace.append((name, number))
                changed.notify_all()
                changed.wait(0.1)
            scheduler.sleep(1)

    threads = [
        scheduler.Thread(lambda name=name: record(name), name, daemon=True) for name in "abc"
    ]
    for each in threads:
        each.start()
    for each in threads:
        each.join()
    return trace, scheduler.time


def test_the_order_of_threads_follows_from_the_seed():
    orders = [run_threads(seed) for seed in range(8)]
    assert orders == [run_threads(seed) for seed in range(8)]
    assert len({str(trace) for trace, _ in orders}) > 1


def test_time_passes_only_while_all_threads_wait():
    assert run_threads(1)[1] == pytest.approx(1003.3, abs=0.5)


def test_threads_that_wait_for_each_other_are_an_error():
    scheduler = Scheduler(Random(1))
    with pytest.raises(Stuck):
        scheduler.wait(lambda: False)


def test_a_run_repeats_exactly_however_long_it_really_takes(monkeypatch):
    stories = []
    for seconds in (0, 3600):
        passed = count(step=seconds)
        monkeypatch.setattr(
            "minibroker.common.time_slices.monotonic", lambda passed=passed: next(passed)
        )
        world = World(3)
        world.run()
        stories.append((list(world.trace), world.scheduler.time, world.files.count))
    assert stories[0] == stories[1]


def test_the_timer_thread_of_another_broker_does_not_disturb_a_run():
    scheduler = Scheduler(Random(1))
    with scheduler.installed(), ThreadPoolExecutor() as pool:
        before = scheduler.time, scheduler.random.getstate()
        pool.submit(lambda: (time_slices.monotonic(), time_slices.time.sleep(0.001))).result()
    assert (scheduler.time, scheduler.random.getstate()) == before


def test_a_failing_seed_reports_how_to_repeat_it(monkeypatch):
    monkeypatch.setattr(World, "run_cycle", lambda _: 1 / 0)
    found = run(5)
    assert "ZeroDivisionError" in found
    assert "python -m tests.simulation --seed 5" in found


def test_two_threads_writing_the_log_at_once_fail_the_run():
    world = World(3)
    write = world.exclusive(lambda: None, world.appending)
    write()
    assert world.scheduler.errors == []
    world.appending.append(object())
    write()
    assert "at once" in str(world.scheduler.errors[0])
