"""Makes a test's clock wait for consumers at each step.

Messages that become due at one moment are delivered, and processed by consumers in other threads or
behind sockets, before the clock moves on. The clock does not wait for a consumer that merely holds
a delivery, or for one that runs in the thread that advances the clock.
"""

from __future__ import annotations

import warnings
from contextlib import suppress
from typing import TYPE_CHECKING

from ...common.advice import caller_location, warn_at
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
"""Seconds that one `advance` waits for busy threads when no delivery is unacked."""
GRACE = 0.25
"""Seconds to wait for consumers in other processes, whose threads cannot be inspected."""
LIKELY, MOST = 0.5, 0.002
"""The delay before the first check, as a fraction of the last wait, and its maximum in seconds."""
ADVANCE = 6
"""The `stacklevel` that attributes a warning to the test's call of `advance`."""


class ClockWaits:
    """Hooks that make a broker's `ManualClock` wait before it advances and after each step."""

    def __init__(self, broker: TestBroker) -> None:
        self._broker = broker
        self._settler = broker.settler
        self._told: int | None = None
        """The value of `Recorder.sent_to_clients` when all clients had last caught up."""
        self._busy = BUSY
        self._likely = 0.0
        """Seconds to sleep before the first check, estimated from the last wait."""
        self._usual: set[Place] = busy_places()
        """The stack positions of other threads while no delivery is unacked. These
        count as idle.
        """
        self._left: dict[Channel, Entry] = {}
        """Channels that are not waited for until they have settled the given delivery."""
        self._looked: int | None = None
        """The value of `Recorder.sent_to_clients` at the last check for a blocked event loop."""
        broker.clock.before_advance.append(self._begin)
        broker.clock.settle_hooks.append(self._follow)
        broker.clock.time_listeners.append(self._look_back)

    def close(self) -> None:
        """Remove the hooks from the clock. Calling this again has no effect."""
        clock = self._broker.clock
        with suppress(ValueError):
            clock.before_advance.remove(self._begin)
            clock.settle_hooks.remove(self._follow)
            clock.time_listeners.remove(self._look_back)

    def _begin(self) -> None:
        """Read pending client data before the clock advances, and note whether clients are idle."""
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
        """Wait until clients have processed their deliveries and events. Return whether there were
        any.
        """
        if self._told == self._broker.recorder.told or self._settler.holds_lock():
            return False
        self._wait()
        self._told = self._broker.recorder.told
        return True

    def _look_back(self, _: int) -> None:
        """Warn if the clock advanced while it was blocking the event loop of a consumer."""
        told = self._broker.recorder.told
        if self._looked == told:
            return
        self._looked = told
        hint = blocked_loop_hint("advance()", "advance_async()")
        if not hint:
            return
        unread = unread_by_clients(self._broker.hosted)
        begins = has_unstarted_task()  # a task may be about to process data that was read
        held = [each for each in self._held() if begins or each.connection in unread]
        if held:
            lines = [hint, "the clock advanced without waiting for:", *self._settler.holders(held)]
            warn_at("\n  ".join(lines), caller_location())

    def _wait(self) -> None:
        deadline, grace = Deadline(None), Deadline(GRACE)
        began = monotonic()
        while True:
            resting = wait_for_rest(self._busy, self._likely)
            self._likely = min(LIKELY * (monotonic() - began), MOST)
            held = self._held()
            if not resting and not held:
                self._busy = 0.0  # the threads are busy with unrelated work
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
        """Return the channels to wait for, each with one of its unacked deliveries."""
        held = self._settler.held()
        for channel, entry in list(self._left.items()):
            if channel.unacked.get(entry.tag) is entry and not channel.closed:
                held.pop(channel, None)
            else:
                del self._left[channel]
        return held

    def _is_worked_at(self, held: dict[Channel, Entry], grace: Deadline) -> bool:
        """Return whether deliveries may still be in progress even though all threads are idle."""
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
        """Call the clock's `drive` function until it has no effect. Return whether it had any."""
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
        """Stop waiting for consumers that take too long, and emit a warning."""
        self._left.update(held)
        lines = [
            "the clock stopped waiting for consumers that are still busy:",
            *self._settler.holders(held),
        ]
        warnings.warn("\n  ".join(lines), stacklevel=ADVANCE)
