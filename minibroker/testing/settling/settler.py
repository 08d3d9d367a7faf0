"""Waits until no messages are in flight, so that tests do not need to sleep.

A broker cannot see the work that a client does after an early ack.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace

from ...broker.broker import Broker
from ...clock import ManualClock
from ...history.trail import format_time
from ...model.vhost import VHost
from ..faults import Faults
from ..formatting import MAX_RECENT, requeued_text, section
from ..waiting.activity import KEEPS_CHANGING, THREAD_TIMEOUT, Activity, Busy, Scope
from ..waiting.deadline import Deadline
from ..waiting.greenlets import greenlets
from ..waiting.threads import has_no_other_threads, running_loop, wait_until_idle
from ..waiting.unread_bytes import (
    QUIET_ITERATIONS,
    external_connections,
    wait_until_read,
)
from ..watching.messages import MessageView

POLL_INTERVAL = 0.02
"""Seconds until the next check, unless the broker's state changes first."""
SHORT_POLL_INTERVAL = 0.001
"""Seconds until the next check when only socket data is pending."""
DISPATCH_ITERATIONS = 32
"""The event-loop iterations in which a client passes the data in its socket to a callback."""
IN_FLIGHT = Busy.UNACKED | Busy.UNFINISHED | Busy.FAULTS | Busy.TASKS | Busy.TO_BROKER
RECONNECT_HINT = (
    "if the consumer is not expected to reconnect, pass wait_for_reconnect=False; if it waits "
    "before it reconnects, pass a longer timeout"
)
SLOW_CONSUMER_HINT = (
    "raise minibroker_timeout for a slow consumer, or call ignore_unacked(queue) if it blocks or "
    "holds messages on purpose"
)


class NotSettled(AssertionError, TimeoutError):
    """Messages were still in flight when the timeout expired.

    The error message lists the deliveries in flight and their consumers. This is both an
    `AssertionError` and a `TimeoutError`.
    """


def not_settled(deadline: Deadline, reasons: Iterable[str], *more: str) -> NotSettled:
    """Build the error for an expired wait from its `reasons` and any non-empty `more` lines."""
    lines = section(f"not settled within {deadline.seconds} seconds", reasons)
    return NotSettled("\n".join([*lines, *filter(None, more)]))


@dataclass(slots=True)
class SettleRequest:
    """The conditions that one `settle` call waits for; see `VHostInspector.settle`."""

    vhosts: Callable[[], list[VHost]]
    consumed: Collection[str] = ()
    wait_for_reconnect: bool = True


def checked_patterns(patterns: tuple[str, ...]) -> tuple[str, ...]:
    """Return the arguments of `ignore_unacked`. Raises TypeError unless they are strings."""
    if not patterns or not all(isinstance(each, str) for each in patterns):
        raise TypeError(
            "ignore_unacked() requires queue names or patterns as separate arguments, such as "
            f"ignore_unacked('jobs.DQ', 'mail.*'), not {patterns!r}"
        )
    return patterns


class Settler:
    """Waits for the clients of one broker. Thread-safe."""

    def __init__(self, broker: Broker, activity: Activity, faults: Faults) -> None:
        self._broker, self._activity, self._faults = broker, activity, faults
        self._recorder = activity.recorder
        self._busy_timeout = THREAD_TIMEOUT
        """Seconds that a query waits for busy threads. It is halved each time that it expires."""
        self._changed = self._recorder.activity

    def catch_up(self) -> bool:
        """Wait until the broker has received the data that clients are sending.

        Other threads may still be about to write it, so they get a short time to become idle. A
        thread that stays busy is not waited for, but data in sockets is always read. If the caller
        holds the broker's lock, as a fault callback does, this returns immediately, because other
        threads could not make progress.

        Returns:
            Whether all other threads are idle and nothing new was read.
        """
        if self._activity.holds_lock():
            return False
        clock = self._broker.clock
        advancing = clock._advancing_thread if isinstance(clock, ManualClock) else None
        if advancing not in {None, threading.get_ident()}:
            idle = False  # the thread that advances the clock is waiting for this one
        else:
            idle = has_no_other_threads() or wait_until_idle(self._busy_timeout)
            self._busy_timeout = THREAD_TIMEOUT if idle else self._busy_timeout / 2
        changes, hosted = self._recorder.changes, self._activity.servers
        # With all threads idle, split data has fully arrived, unless its sender is another process.
        wait_until_read(
            hosted, quiet=1 if idle and not external_connections(hosted) else QUIET_ITERATIONS
        )
        self._activity.read_late_data()
        return idle and self._recorder.changes == changes

    def wait_for_faults(self) -> bool:
        """Block until pending faults and any recovery are over. Return whether there were any."""
        faults = self._faults
        watch = faults.reconnects.watch
        if not (faults._when_idle.pending or watch) or self._activity.holds_lock():
            return False
        waited = bool(faults._when_idle.pending) or self.is_recovering()
        faults._when_idle.wait()
        if watch is None or running_loop() is not None:
            return waited
        backlog = Scope(
            Busy.UNACKED | Busy.RECONNECTS, counts=lambda channel, _: watch.owns(channel)
        )
        deadline = Deadline(None)
        while deadline.remaining and (self.is_recovering() or not watch.has_caught_up):
            deadline = self._extended(deadline)
            self.catch_up()
            watch.has_caught_up = not (self.is_recovering() or self._activity.is_busy(backlog))
            self.wait_for_change()
        watch.has_caught_up = True
        return waited

    def is_recovering(self) -> bool:
        """Return whether an explored fault is causing a delay that the test cannot expect."""
        is_explored = self._faults.reconnects.watch is not None
        scope = Scope(Busy.FAULTS | Busy.RECONNECTS)
        return is_explored and any(self._activity.in_broker(scope))

    def _extended(self, deadline: Deadline) -> Deadline:
        """Return a new deadline during a recovery, so that it does not count toward a timeout."""
        watch = self._faults.reconnects.watch
        if watch is None or not (self.is_recovering() or watch.is_starting()):
            return deadline
        return max(Deadline(deadline.seconds), Deadline(None), key=lambda each: each.seconds)

    def settle(
        self, request: SettleRequest, timeout: float | None, drive: Callable[[], object] | None
    ) -> None:
        """Block until nothing is in flight; see `VHostInspector.settle`."""
        __tracebackhide__ = True
        self.catch_up()
        deadline, scope = Deadline(timeout), self._scope_of(request)
        while not self._is_settled(request, scope):
            deadline = self._extended(deadline)
            left = deadline.remaining
            if not left:
                self._on_timeout(request, scope, deadline)
                return
            if drive is not None:
                drive()
            elif self._faults._when_idle.pending or self._activity.has_deliveries(scope):
                self.wait_for_change(min(left, POLL_INTERVAL))
            else:
                self.wait_for_change()

    async def settle_async(
        self,
        request: SettleRequest,
        timeout: float | None,  # noqa: ASYNC109 -- same parameter as `settle`
    ) -> None:
        """Wait until nothing is in flight, without blocking the event loop."""
        deadline, scope = Deadline(timeout), replace(self._scope_of(request), in_own_loop=True)
        self.catch_up()
        while not (self._is_settled(request, scope) and await self._stays_settled(request, scope)):
            deadline = self._extended(deadline)
            if not deadline.remaining:
                self._on_timeout(request, scope, deadline)
                return
            await asyncio.sleep(SHORT_POLL_INTERVAL)

    async def _stays_settled(self, request: SettleRequest, scope: Scope) -> bool:
        """Let the auto-ack consumers in this event loop start their callbacks, and check again."""
        if not self._activity.may_run_callbacks(scope):
            return True
        before = self._recorder.changes
        for _ in range(DISPATCH_ITERATIONS):
            await asyncio.sleep(0)
        return self._is_settled(request, scope) and self._recorder.changes == before

    def _scope_of(self, request: SettleRequest) -> Scope:
        kinds = IN_FLIGHT | Busy.CALLBACKS
        if request.wait_for_reconnect or self._faults.reconnects.watch is not None:
            kinds |= Busy.RECONNECTS
        return Scope(kinds, request.vhosts)

    def _is_settled(self, request: SettleRequest, scope: Scope) -> bool:
        if isinstance(self._broker.clock, ManualClock):
            self._broker.clock._run_due_now()
        return not (self._unconsumed(request) or self._activity.is_busy(scope))

    def _unconsumed(self, request: SettleRequest) -> list[str]:
        with self._changed:
            return [
                f"queue {name!r} has no consumer"
                for name in request.consumed
                if not any(
                    name in it.queues and it.queues[name].consumers for it in request.vhosts()
                )
            ]

    def _on_timeout(self, request: SettleRequest, scope: Scope, deadline: Deadline) -> None:
        """Raise `NotSettled`, unless the clients have just settled."""
        __tracebackhide__ = True
        reconnects = self._faults.reconnects
        with self._changed:
            is_awaited = Busy.RECONNECTS in scope.kinds and not self._faults.clients.down
            missing = reconnects.missing(request.vhosts()) if is_awaited else {}
        hints = (
            "" if scope.in_own_loop else blocked_loop_hint(),
            RECONNECT_HINT * bool(missing),
            SLOW_CONSUMER_HINT * self._activity.is_busy(replace(scope, kinds=Busy.CALLBACKS)),
        )
        error = self._not_settled(request, scope, deadline, "\n".join(filter(None, hints)))
        if not self._is_settled(request, scope):
            raise error

    def wait_for_change(self, seconds: float = SHORT_POLL_INTERVAL) -> None:
        """Block until the broker's state changes, but for at most `seconds`."""
        if (green := greenlets()) is not None:  # with unpatched threads, a lock would block them
            green.sleep(min(seconds, SHORT_POLL_INTERVAL))
            return
        with self._changed:
            self._changed.wait(seconds)

    def celery_hint(self, vhosts: list[VHost]) -> list[str]:
        """Return a hint if Celery workers hold ETA tasks that do not follow the test's clock.

        Call with the broker's lock held.
        """
        held = (entry for vhost in vhosts for entry in vhost.unacked_entries())
        headers = [entry.message.headers for entry in held if not self._activity.is_parked(entry)]
        times = sorted(str(each["eta"]) for each in headers if each.get("eta") and "task" in each)
        if not times:
            return []
        tasks = "a task" if len(times) == 1 else f"{len(times)} tasks"
        hint = (
            f"a Celery worker is holding {tasks} until {times[0]} in real time: use "
            "minibroker.testing.celery.follow_clock(app, broker) to make it follow the "
            "broker's clock. For a worker in another process, use broker.ignore_unacked(queue)"
        )
        return [hint]

    def _not_settled(
        self, request: SettleRequest, scope: Scope, deadline: Deadline, hint: str
    ) -> NotSettled:
        vhosts = request.vhosts()
        reasons = [*self._activity.reasons(scope), *self._unconsumed(request)] or [KEEPS_CHANGING]
        lines: list[str] = []
        due = self._broker._next_deadline()
        if due is not None:
            now = format_time(self._broker.clock.now())
            lines.append(f"next deadline: {format_time(due)}; current clock time: {now}")
        with self._changed:
            lines += self.celery_hint(vhosts)
            message, times = self._recorder.most_requeued([vhost.name for vhost in vhosts])
        if message is not None and times > 1:
            lines.append(f"most often requeued: {MessageView(message)}{requeued_text(times)}")
        lines += section("injected faults", self._faults.happened[-MAX_RECENT:])
        return not_settled(deadline, reasons, *lines, hint)


def blocked_loop_hint(called: str = "settle()", instead: str = "settle_async()") -> str:
    """Return a hint to use the async method if this thread runs an event loop, or else ""."""
    if running_loop() is None:
        return ""
    return (
        f"{called} was called in a coroutine and blocked its event loop: use `await "
        f"{instead}` instead"
    )
