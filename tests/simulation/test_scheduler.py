"""The deterministic, seeded thread scheduler of the simulation."""

from __future__ import annotations

from itertools import count
from random import Random

import pytest

from .run import run
from .scheduler import Stuck, Turns
from .world import World


def told(seed):
    """Run three threads that share a lock and a condition. Return their trace and end time."""
    turns, said = Turns(Random(seed)), []
    lock = turns.RLock()
    changed = turns.Condition(lock)

    def speak(name):
        for number in range(3):
            with lock:
                said.append((name, number))
                changed.notify_all()
                changed.wait(0.1)
            turns.sleep(1)

    threads = [turns.Thread(lambda name=name: speak(name), name, daemon=True) for name in "abc"]
    for each in threads:
        each.start()
    for each in threads:
        each.join()
    return said, turns.time


def test_the_order_of_threads_follows_from_the_seed():
    orders = [told(seed) for seed in range(8)]
    assert orders == [told(seed) for seed in range(8)]
    assert len({str(said) for said, _ in orders}) > 1


def test_time_passes_only_while_all_threads_wait():
    assert told(1)[1] == pytest.approx(1003.3, abs=0.5)


def test_threads_that_wait_for_each_other_are_an_error():
    turns = Turns(Random(1))
    with pytest.raises(Stuck):
        turns.wait(lambda: False)


def test_a_run_repeats_exactly_however_long_it_really_takes(monkeypatch):
    stories = []
    for seconds in (0, 3600):
        passed = count(step=seconds)
        monkeypatch.setattr(
            "minibroker.common.time_slices.monotonic", lambda passed=passed: next(passed)
        )
        world = World(3)
        world.run()
        stories.append((list(world.story), world.turns.time, world.files.count))
    assert stories[0] == stories[1]


def test_a_failing_seed_reports_how_to_repeat_it(monkeypatch):
    monkeypatch.setattr(World, "live", lambda _: 1 / 0)
    found = run(5)
    assert "ZeroDivisionError" in found
    assert "python -m tests.simulation --seed 5" in found


def test_two_threads_writing_the_log_at_once_fail_the_run():
    world = World(3)
    write = world.alone(lambda: None, world.appending)
    write()
    assert world.turns.errors == []
    world.appending.append(object())
    write()
    assert "at once" in str(world.turns.errors[0])
