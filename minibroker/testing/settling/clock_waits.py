"""Makes a test's clock wait for consumers at each step.

Messages that become due at one moment are delivered, and processed by consumers in other threads or
behind sockets, before the clock moves on. The clock does not wait for a consumer that merely holds
a delivery, or for one that runs in the thread that advances the clock. The threads of another
process cannot be inspected, so its consumers count as busy while they hold a delivery.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress

from ...clock import ManualClock
from ...common.real_time import monotonic
from ...model.channel import Channel
from ...model.queues import Entry
from ..formatting import section
from ..waiting.activity import Activity, Busy, Scope, belongs_to_worker
from ..waiting.deadline import Deadline
from ..waiting.threads import (
    IDLE_IS_EXACT,
    StackPosition,
    busy_positions,
    has_blocked_handler,
    has_no_other_threads,
    has_unstarted_task,
    wait_until_idle,
)
from ..waiting.unread_bytes import unread_by_clients
from .settler import SLOW_CONSUMER_HINT, NotSettled, Settler, blocked_loop_hint

BUSY_THREAD_TIMEOUT = 0.25
"""Seconds that one `advance` waits for busy threads when no delivery is unacked."""
SCHEDULING_TIMEOUT = 0.25
"""Seconds for a seemingly idle consumer to get a CPU, where thread states are not available."""
DRIVE_TIMEOUT = 0.25
"""Seconds for which `drive` is called before the clock first moves."""
INITIAL_DELAY_FACTOR, MAX_INITIAL_DELAY = 0.5, 0.002
"""The delay before the first check, as a fraction of the last wait, and its maximum in seconds."""
IN_PROGRESS = Busy.OTHER_PROCESSES | Busy.SENT_TO_CLIENTS | Busy.HANDLERS | Busy.SENT_TO_BROKER
"""The reasons why deliveries may still be in progress although all threads are idle."""


class ClockWaits:
    """Hooks that make a broker's `ManualClock` wait before it advances and after each step."""

    def __init__(self, clock: ManualClock, activity: Activity, settler: Settler) -> None:
        self._clock, self._activity, self._settler = clock, activity, settler
        self._recorder = activity.recorder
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
        self._holding: dict[Channel, int] = {}
        """The tag of a delivery that each channel has held for the whole `SCHEDULING_TIMEOUT`."""
        self._checked_count: int | None = None
        """The value of `Recorder.sent_to_clients` at the last check for a blocked event loop."""
        self._external_timeout: float | None = None
        self._warn: Callable[[str], object] | None = None
        """If set, the clock moves on without another process, and passes a warning to this."""
        clock._before_advance.append(self._before_advance)
        clock._settle_hooks.append(self._after_step)
        clock._time_listeners.append(self._check_event_loop)

    def close(self) -> None:
        """Remove the hooks from the clock. Calling this again has no effect."""
        clock = self._clock
        with suppress(ValueError):
            clock._before_advance.remove(self._before_advance)
            clock._settle_hooks.remove(self._after_step)
            clock._time_listeners.remove(self._check_event_loop)

    @contextmanager
    def for_other_processes(self, timeout: float, warn: Callable[[str], object]) -> Iterator[None]:
        """Move on with a warning if a consumer in another process needs more than `timeout`.

        This is for the control API, whose caller may itself hold a delivery.
        """
        before = self._external_timeout, self._warn
        self._external_timeout, self._warn = timeout, warn
        try:
            yield
        finally:
            self._external_timeout, self._warn = before

    def _before_advance(self) -> None:
        """Read pending client data before the clock advances, and note whether clients are idle."""
        if self._activity.holds_lock():
            return
        idle = self._settler.catch_up()
        idle = not self._settler.wait_for_faults() and idle
        self._handled_count, self._busy_timeout = None, BUSY_THREAD_TIMEOUT
        held = self._held()
        if not held:
            self._idle_positions = busy_positions()
        is_busy = not idle or self._is_busy(IN_PROGRESS | Busy.CALLBACKS)
        if not (is_busy or self._resumes(Deadline(DRIVE_TIMEOUT), held)):
            self._handled_count = self._recorder.sent_to_clients

    def _after_step(self) -> bool:
        """Wait until clients have processed their deliveries and events. Return whether there were
        any.
        """
        if self._handled_count == self._recorder.sent_to_clients or self._activity.holds_lock():
            return False
        self._wait()
        if self._settler.wait_for_faults():
            self._wait()
        self._handled_count = self._recorder.sent_to_clients
        return True

    def _check_event_loop(self, _: int) -> None:
        """Raise if the clock advanced while it was blocking the event loop of a consumer."""
        sent = self._recorder.sent_to_clients
        if self._checked_count == sent:
            return
        self._checked_count = sent
        hint = blocked_loop_hint("advance()", "advance_async()")
        if not hint:
            return
        unread = unread_by_clients(self._activity.servers)
        task_pending = has_unstarted_task()  # a task may be about to process data that was read
        held = [each for each in self._held() if task_pending or each.connection in unread]
        if held:
            lines = section("the clock could not wait for", self._activity.describe_unacked(held))
            raise NotSettled("\n".join([*lines, hint]))

    def _wait(self) -> None:
        deadline, external_deadline = Deadline(None), Deadline(self._external_timeout)
        began = monotonic()
        while True:
            if not IDLE_IS_EXACT:  # the server's thread may seem idle before it has written
                self._activity.read_pending()
            idle = wait_until_idle(self._busy_timeout, self._initial_delay)
            self._initial_delay = min(
                INITIAL_DELAY_FACTOR * (monotonic() - began), MAX_INITIAL_DELAY
            )
            if deadline.remaining and self._wait_for_callbacks(deadline):
                continue
            held = self._held()
            if not idle and not held:
                self._busy_timeout = 0.0  # the threads are busy with unrelated work
                return
            if idle and not self._is_busy(IN_PROGRESS):
                if not self._resumes(deadline, held):
                    return
                held = self._held()
            if external := self._activity.held_by_other_processes(self._scope()):
                if not external_deadline.remaining:
                    self._skip_external(external, external_deadline)
            elif not deadline.remaining:
                _fail_for(deadline, self._activity.describe_unacked(held))
                return
            self._settler.wait_for_change()

    def _wait_for_callbacks(self, deadline: Deadline) -> bool:
        """Wait until no callback is running. Return whether there was any."""
        scope, waited = self._scope(Busy.CALLBACKS), False
        while self._activity.may_run_callbacks(scope) and self._activity.is_busy(scope):
            if not deadline.remaining:
                _fail_for(deadline, self._activity.reasons(scope))
                break
            waited = True
            self._settler.wait_for_change()
        return waited

    def _scope(self, kinds: Busy = Busy.UNACKED) -> Scope:
        for channel, entry in list(self._skipped.items()):
            if channel._unacked.get(entry.tag) is not entry or channel.closed:
                del self._skipped[channel]
        return Scope(
            kinds,
            counts=lambda it, entry: it not in self._skipped and entry.tag in it._unacked,
            idle_positions=self._idle_positions,
            thread_timeout=self._busy_timeout,
        )

    def _is_busy(self, kinds: Busy) -> bool:
        return self._activity.is_busy(self._scope(kinds))

    def _held(self) -> dict[Channel, Entry]:
        """Return the channels to wait for, each with one of its unacked deliveries."""
        return self._activity.held(self._scope())

    def _resumes(self, deadline: Deadline, held: dict[Channel, Entry]) -> bool:
        """Give consumers that seem idle a chance to run. Return whether any made progress."""
        return self._run_drive(deadline) or self._wait_for_scheduling(held)

    def _wait_for_scheduling(self, held: dict[Channel, Entry]) -> bool:
        """Wait for one of the deliveries to be settled, and return whether it was.

        Without thread states, a thread that is waiting for a CPU seems idle. A consumer that holds
        its deliveries on purpose causes this wait only once. A `Worker` settles each job unless a
        handler blocks, so it gets the whole default timeout.
        """
        if IDLE_IS_EXACT or has_no_other_threads():
            return False
        # Compare the tags, because a redelivery reuses the entry.
        tags = {channel: entry.tag for channel, entry in held.items()}
        if all(self._holding.get(each) in each._unacked for each in held):
            return False
        # An explicit timeout is not extended under a debugger.
        extra = Deadline(None).seconds if any(map(belongs_to_worker, held)) else 0
        short, long = Deadline(SCHEDULING_TIMEOUT), Deadline(extra)
        while all(tag in channel._unacked for channel, tag in tags.items()):
            if not short.remaining and (not long.remaining or has_blocked_handler()):
                self._holding = tags
                return False
            self._settler.wait_for_change()
        return True

    def _run_drive(self, deadline: Deadline) -> bool:
        """Call the clock's `drive` function until it has no effect. Return whether it had any."""
        drive, recorder = self._clock._drive, self._recorder
        if drive is None:
            return False
        before = last = recorder.changes
        drive()
        while recorder.changes != last and deadline.remaining:
            last = recorder.changes
            drive()
        self._settler.catch_up()
        return recorder.changes != before

    def _skip_external(self, held: dict[Channel, Entry], deadline: Deadline) -> None:
        """Stop waiting for consumers in other processes with a warning, or else raise."""
        reasons = self._activity.describe_unacked(held)
        if self._warn is None:
            raise NotSettled(_too_slow(deadline, reasons))
        self._skipped.update(held)
        self._warn(_too_slow(deadline, reasons, "pass a longer timeout, or post /ignore_unacked"))


def _fail_for(deadline: Deadline, reasons: Iterable[str]) -> None:
    if found := list(reasons):
        raise NotSettled(_too_slow(deadline, found))


def _too_slow(deadline: Deadline, reasons: Iterable[str], hint: str = SLOW_CONSUMER_HINT) -> str:
    heading = f"the clock stopped waiting for consumers after {deadline.seconds:g} seconds"
    return "\n".join([*section(heading, reasons), hint])
