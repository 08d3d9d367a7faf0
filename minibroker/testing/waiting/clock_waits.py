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
from .threads import (
    IDLE_IS_EXACT,
    StackPosition,
    busy_positions,
    has_unstarted_task,
    wait_until_idle,
)
from .unread_bytes import CAN_LIST_SOCKETS, external_connections, unread_by_clients

if TYPE_CHECKING:
    from ..kit_broker import TestBroker

BUSY_THREAD_TIMEOUT = 0.25
"""Seconds that one `advance` waits for busy threads when no delivery is unacked."""
EXTERNAL_CONSUMER_GRACE = 0.25
"""Seconds to wait for consumers in other processes, whose threads cannot be inspected."""
INITIAL_DELAY_FACTOR, MAX_INITIAL_DELAY = 0.5, 0.002
"""The delay before the first check, as a fraction of the last wait, and its maximum in seconds."""
WARNING_STACKLEVEL = 6
"""The `stacklevel` that attributes a warning to the test's call of `advance`."""


class ClockWaits:
    """Hooks that make a broker's `ManualClock` wait before it advances and after each step."""

    def __init__(self, broker: TestBroker) -> None:
        self._broker = broker
        self._settler = broker.settler
        self._handled_count: int | None = None
        """The value of `Recorder.sent_to_clients` when all clients had last caught up."""
        self._busy_timeout = BUSY_THREAD_TIMEOUT
        self._initial_delay = 0.0
        """Seconds to sleep before the first check, estimated from the last wait."""
        self._idle_positions: set[StackPosition] = busy_positions()
        """The stack positions of other threads while no delivery is unacked. These
        count as idle.
        """
        self._skipped: dict[Channel, Entry] = {}
        """Channels that are not waited for until they have settled the given delivery."""
        self._checked_count: int | None = None
        """The value of `Recorder.sent_to_clients` at the last check for a blocked event loop."""
        broker.clock._before_advance.append(self._before_advance)
        broker.clock._settle_hooks.append(self._after_step)
        broker.clock._time_listeners.append(self._warn_about_blocked_loop)

    def close(self) -> None:
        """Remove the hooks from the clock. Calling this again has no effect."""
        clock = self._broker.clock
        with suppress(ValueError):
            clock._before_advance.remove(self._before_advance)
            clock._settle_hooks.remove(self._after_step)
            clock._time_listeners.remove(self._warn_about_blocked_loop)

    def _before_advance(self) -> None:
        """Read pending client data before the clock advances, and note whether clients are idle."""
        if self._settler.holds_lock():
            return
        idle = self._settler.catch_up()
        self._handled_count, self._busy_timeout = None, BUSY_THREAD_TIMEOUT
        held = self._held()
        if not held:
            self._idle_positions = busy_positions()
        grace = Deadline(EXTERNAL_CONSUMER_GRACE)
        if idle and not self._is_in_progress(held, grace) and not self._run_drive(grace):
            self._handled_count = self._broker.recorder.sent_to_clients

    def _after_step(self) -> bool:
        """Wait until clients have processed their deliveries and events. Return whether there were
        any.
        """
        if (
            self._handled_count == self._broker.recorder.sent_to_clients
            or self._settler.holds_lock()
        ):
            return False
        self._wait()
        self._handled_count = self._broker.recorder.sent_to_clients
        return True

    def _warn_about_blocked_loop(self, _: int) -> None:
        """Warn if the clock advanced while it was blocking the event loop of a consumer."""
        sent = self._broker.recorder.sent_to_clients
        if self._checked_count == sent:
            return
        self._checked_count = sent
        hint = blocked_loop_hint("advance()", "advance_async()")
        if not hint:
            return
        unread = unread_by_clients(self._broker._hosted)
        task_pending = has_unstarted_task()  # a task may be about to process data that was read
        held = [each for each in self._held() if task_pending or each.connection in unread]
        if held:
            lines = [
                hint,
                "the clock advanced without waiting for:",
                *self._settler.describe_unacked(held),
            ]
            warn_at("\n  ".join(lines), caller_location())

    def _wait(self) -> None:
        deadline, grace = Deadline(None), Deadline(EXTERNAL_CONSUMER_GRACE)
        began = monotonic()
        while True:
            if not IDLE_IS_EXACT:  # the server's thread may seem idle before it has written
                self._settler.read_pending()
            idle = wait_until_idle(self._busy_timeout, self._initial_delay)
            self._initial_delay = min(
                INITIAL_DELAY_FACTOR * (monotonic() - began), MAX_INITIAL_DELAY
            )
            held = self._held()
            if not idle and not held:
                self._busy_timeout = 0.0  # the threads are busy with unrelated work
                return
            if idle and not self._is_in_progress(held, grace):
                if not self._run_drive(deadline):
                    return
                held = self._held()
            if not deadline.remaining:
                self._skip_with_warning(held)
                return
            self._settler.wait_for_change()

    def _held(self) -> dict[Channel, Entry]:
        """Return the channels to wait for, each with one of its unacked deliveries."""
        held = self._settler.held()
        for channel, entry in list(self._skipped.items()):
            if channel._unacked.get(entry.tag) is entry and not channel.closed:
                held.pop(channel, None)
            else:
                del self._skipped[channel]
        return held

    def _is_in_progress(self, held: dict[Channel, Entry], grace: Deadline) -> bool:
        """Return whether deliveries may still be in progress even though all threads are idle."""
        if not held:
            return False
        outside = external_connections(self._broker._hosted)
        if any(channel.connection in outside for channel in held):
            if grace.remaining or (not CAN_LIST_SOCKETS and self._is_working(held)):
                return True
            self._skipped.update(held)
            return False
        return self._is_working(held)

    def _is_working(self, held: dict[Channel, Entry]) -> bool:
        """Return whether a consumer in this process may still be working on a delivery."""
        if busy_positions() - self._idle_positions:
            return True
        # A consumer may have woken up and finished since the threads were found idle, and its ack
        # may still be on the way to the broker.
        return not wait_until_idle(self._busy_timeout) or self._held() != held

    def _run_drive(self, deadline: Deadline) -> bool:
        """Call the clock's `drive` function until it has no effect. Return whether it had any."""
        drive, recorder = self._broker.clock._drive, self._broker.recorder
        if drive is None:
            return False
        before = last = recorder.changes
        drive()
        while recorder.changes != last and deadline.remaining:
            last = recorder.changes
            drive()
        self._settler.catch_up()
        return recorder.changes != before

    def _skip_with_warning(self, held: dict[Channel, Entry]) -> None:
        """Stop waiting for consumers that take too long, and emit a warning."""
        self._skipped.update(held)
        lines = [
            "the clock stopped waiting for consumers that are still busy:",
            *self._settler.describe_unacked(held),
        ]
        warnings.warn("\n  ".join(lines), stacklevel=WARNING_STACKLEVEL)
