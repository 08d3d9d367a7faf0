"""Lets the program under test see the time of a `ManualClock`, by time-machine or freezegun."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from ...clock import ManualClock
from ...wire.amqp.table import EPOCH

TIMERS = ("monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns")
"""What timeouts go by. freezegun stops that, too: a client would never give up, or at each leap."""


@contextmanager
def move_program(clock: ManualClock) -> Iterator[None]:
    """While this lasts `time.time()`, `datetime.now()` and the like tell the time of `clock`.

    In the whole process, in all threads. Timeouts and sleeps stay real. Raises ImportError where
    neither time-machine nor freezegun is installed.
    """
    with _frozen(clock.now()) as move_to:
        clock.followers.append(move_to)
        try:
            yield
        finally:
            clock.followers.remove(move_to)


@contextmanager
def _frozen(now: int) -> Iterator[Callable[[int], None]]:
    """Stop the time of the program, and give who moves it on; milliseconds since the epoch."""
    if find_spec("time_machine") is not None:
        travel: Any = import_module("time_machine").travel
        with travel(as_datetime(now), tick=False) as traveller:
            yield lambda now: traveller.move_to(as_datetime(now))
    elif find_spec("freezegun") is not None:
        timers = {name: getattr(time, name) for name in TIMERS}
        freezer: Any = import_module("freezegun").freeze_time(as_datetime(now), real_asyncio=True)
        with freezer as frozen:
            for name, timer in timers.items():
                setattr(time, name, timer)
            for module, name, before in getattr(freezer, "undo_changes", ()):
                if before in timers.values():
                    setattr(module, name, before)
            yield lambda now: frozen.move_to(as_datetime(now))
    else:
        raise ImportError(
            "neither time-machine nor freezegun is there to move the time of the program: "
            "pip install time-machine"
        )


def as_datetime(now: int) -> datetime:
    """Milliseconds since the epoch as a moment in UTC."""
    return EPOCH + timedelta(milliseconds=now)
