"""The clock of a test waits for the consumers that work by it.

What falls due at one moment is delivered, and handled by consumers in other threads or behind
sockets, before the clock moves on. It does not wait for a consumer that only holds a delivery, or
that runs in the thread that moves the clock.
"""

from __future__ import annotations

import warnings
from contextlib import suppress
from typing import TYPE_CHECKING

from ...common.advice import line_of_caller, warn_at
from ...common.real_time import monotonic
from ...model.channel import Channel
from ...model.queues import Entry
from .deadline import Deadline
from .settling import blocked_loop_hint
from .threads import Place, busy_places, has_unstarted_task, wait_for_rest
from .unread_bytes import outsiders, unread_by_clients

if TYPE_CHECKING:
    from ..kit_broker import TestBroker

BUSY = 0.25
"""Seconds in one `advance` for threads that are busy though nobody holds a delivery."""
GRACE = 0.25
"""Seconds for the consumers of other processes, into which nobody can look."""
LIKELY, MOST = 0.5, 0.002
"""The part of the time that was needed last which is waited before a first look; seconds."""
ADVANCE = 6
"""How many calls below the test that advances a warning is made."""


class ClockWaits:
    """Lets the `ManualClock` of a broker wait before it moves, and after each of its steps."""

    def __init__(self, broker: TestBroker) -> None:
        self._broker = broker
        self._settler = broker.settler
        self._told: int | None = None
        """How much clients had been told when all of them had acted on it."""
        self._busy = BUSY
        self._likely = 0.0
        """Seconds that clients need at least, judging by the last time."""
        self._usual: set[Place] = busy_places()
        """Where other threads stand while nobody has a delivery: that is no work to wait for."""
        self._left: dict[Channel, Entry] = {}
        """Channels that are not waited for until they have settled this delivery."""
        self._looked: int | None = None
        """How much clients had been told at the last search for event loops that stand still."""
        broker.clock.before.append(self._begin)
        broker.clock.pauses.append(self._follow)
        broker.clock.followers.append(self._look_back)

    def close(self) -> None:
        """The clock does not wait any more. Twice does nothing."""
        clock = self._broker.clock
        with suppress(ValueError):
            clock.before.remove(self._begin)
            clock.pauses.remove(self._follow)
            clock.followers.remove(self._look_back)

    def _begin(self) -> None:
        """The clock is about to be moved: clients may have sent something, or be at work."""
        if self._settler.holds_lock():
            return
        resting = self._settler.catch_up()
        self._told, self._busy = None, BUSY
        held = self._held()
        if not held:
            self._usual = busy_places()
        grace = Deadline(GRACE)
        if resting and not self._is_worked_at(held, grace) and not self._is_driven(grace):
            self._told = self._broker.recorder.told

    def _follow(self) -> bool:
        """Return when clients have acted on what they were told; whether there was anything."""
        if self._told == self._broker.recorder.told or self._settler.holds_lock():
            return False
        self._wait()
        self._told = self._broker.recorder.told
        return True

    def _look_back(self, _: int) -> None:
        """The time has moved on: tell of consumers whose event loop stands still meanwhile."""
        told = self._broker.recorder.told
        if self._looked == told:
            return
        self._looked = told
        hint = blocked_loop_hint("advance()", "advance_async()")
        if not hint:
            return
        unread = unread_by_clients(self._broker.hosted)
        begins = has_unstarted_task()  # with what was read
        held = [each for each in self._held() if begins or each.connection in unread]
        if held:
            lines = [hint, "the clock went on without:", *self._settler.holders(held)]
            warn_at("\n  ".join(lines), line_of_caller())

    def _wait(self) -> None:
        deadline, grace = Deadline(None), Deadline(GRACE)
        began = monotonic()
        while True:
            resting = wait_for_rest(self._busy, self._likely)
            self._likely = min(LIKELY * (monotonic() - began), MOST)
            held = self._held()
            if not resting and not held:
                self._busy = 0.0  # with something else
                return
            if resting and not self._is_worked_at(held, grace):
                if not self._is_driven(deadline):
                    return
                held = self._held()
            if not deadline.left:
                self._leave(held)
                return
            self._settler.wait_for_change()

    def _held(self) -> dict[Channel, Entry]:
        """Channels with deliveries that are to be settled, and one of each."""
        held = self._settler.held()
        for channel, entry in list(self._left.items()):
            if channel.unacked.get(entry.tag) is entry and not channel.closed:
                held.pop(channel, None)
            else:
                del self._left[channel]
        return held

    def _is_worked_at(self, held: dict[Channel, Entry], grace: Deadline) -> bool:
        """Whether these may yet be settled by somebody, although all threads are at rest."""
        if not held:
            return False
        outside = outsiders(self._broker.hosted)
        if any(channel.connection in outside for channel in held):
            if grace.left:
                return True
            self._left.update(held)
            return False
        return bool(busy_places() - self._usual)

    def _is_driven(self, deadline: Deadline) -> bool:
        """Let consumers in this thread act, for as long as they do; whether they did."""
        drive, recorder = self._broker.clock.drive, self._broker.recorder
        if drive is None:
            return False
        before = last = recorder.changes
        drive()
        while recorder.changes != last and deadline.left:
            last = recorder.changes
            drive()
        self._settler.catch_up()
        return recorder.changes != before

    def _leave(self, held: dict[Channel, Entry]) -> None:
        """Stop waiting for consumers that take too long, with a warning."""
        self._left.update(held)
        lines = ["the clock goes on without who is still at work:", *self._settler.holders(held)]
        warnings.warn("\n  ".join(lines), stacklevel=ADVANCE)
