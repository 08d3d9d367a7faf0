"""Taking turns at the broker's lock: long work leaves it often, and busy threads give way."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from .real_time import monotonic

if TYPE_CHECKING:
    from ..model.guard import Guard

TURN = 0.002
"""Seconds for which the lock is kept, about."""
PAUSE = 0.0001
"""Seconds that others get at the least: a lock that is let go and taken again at once is handed to
nobody."""
TRIES = 4
"""How often `after_others` lets other threads run before it waits in the lock."""


def after_others(guard: Guard) -> None:
    """Take a lock that another thread has: let that one go on first.

    Who waits in the lock gets it without the interpreter, and so stops whoever has that. With
    several busy threads each message then costs a switch between them.
    """
    for _ in range(TRIES):
        time.sleep(0)
        if guard.acquire(False):
            return
    guard.acquire()


def in_turns(
    guard: Guard, step: Callable[[], bool], between: Callable[[], None] = lambda: None
) -> None:
    """Call `step` under the lock until it says that nothing is left.

    `between` is called without the lock after each turn.
    """
    more = True
    while more:
        with guard:
            end = monotonic() + TURN
            while more and monotonic() < end:
                more = step()
        between()
        if more:
            time.sleep(PAUSE)
