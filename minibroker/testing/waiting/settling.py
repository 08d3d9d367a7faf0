"""Waits until no messages are in flight, so that tests do not need to sleep.

Nothing is in flight when no delivery is unacked or waiting to be written or drained, no client data
is unread, and no deadline is due. A broker cannot see the work that a client does after an early
ack or for an auto-ack delivery.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from itertools import filterfalse
from typing import TYPE_CHECKING, Protocol

from ...clock import ManualClock
from ...common.advice import caller_location, warn_at
from ...history.trail import format_time
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.naming import describe_channel, describe_connection, describe_consumer
from ...model.queues import Consumer, Entry
from ...model.vhost import VHost
from ..formatting import MAX_RECENT, requeued_text, samples, section
from ..watching.messages import MessageView
from .deadline import Deadline
from .greenlets import greenlets
from .in_transit import in_transit_to_servers, wait_until_arrived
from .threads import has_no_other_threads, running_loop, wait_until_idle
from .unread_bytes import (
    QUIET_ITERATIONS,
    external_connections,
    read_pending,
    unread_by,
    wait_until_read,
)

if TYPE_CHECKING:
    from ..kit_broker import TestBroker

POLL_INTERVAL = 0.02
"""Seconds until the next check, unless the broker's state changes first."""
SHORT_POLL_INTERVAL = 0.001
"""Seconds until the next check when only socket data is pending."""
BUSY_THREAD_TIMEOUT = 0.05
"""Seconds that a query waits for busy threads. The wait is halved each time that it expires."""
RECONNECT_HINT = (
    "if the consumer is not expected to reconnect, pass wait_for_reconnect=False; if it waits "
    "before it reconnects, pass a longer timeout"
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
    warn: Callable[[str], object] = lambda text: warn_at(text, caller_location())
    """Receives the report about consumers that did not reconnect."""


class Recovery(Protocol):
    """The application's recovery from a fault that the test itself does not know about."""

    def reasons(self) -> list[str]:
        """Describe the consumers that have yet to return. Empty after the reconnect timeout."""
        ...

    def wait(self) -> None:
        """Block until the application has reconnected and has caught up."""


def matches_any(queue: str, patterns: Collection[str]) -> bool:
    """Return whether a queue name is among `patterns` or matches one of them as a glob."""
    return queue in patterns or any(fnmatchcase(queue, each) for each in patterns)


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

    def __init__(self, broker: TestBroker) -> None:
        self.broker = broker
        self._extra_reasons: list[Callable[[], list[str]]] = []
        self._parked: list[Callable[[Entry], bool]] = []
        self.ignored_queues: dict[str, tuple[str, ...]] = {}
        """The patterns from `ignore_unacked`, by virtual host."""
        self.recovery: Recovery | None = None
        """Set during fault exploration, where it replaces the wait for lost consumers."""
        self._busy_timeout = BUSY_THREAD_TIMEOUT
        self._changed = broker.recorder.activity

    @contextmanager
    def customized(
        self, parked: Callable[[Entry], bool], extra: Callable[[], list[str]]
    ) -> Iterator[None]:
        """Adjust the definition of "settled" within a `with` block.

        Args:
            parked: Returns true for unacked deliveries that are not to be waited for.
            extra: Returns additional reasons why the broker is not settled.
        """
        self._parked.append(parked)
        self._extra_reasons.append(extra)
        try:
            yield
        finally:
            self._parked.remove(parked)
            self._extra_reasons.remove(extra)

    def catch_up(self) -> bool:
        """Wait until the broker has received the data that clients are sending.

        Other threads may still be about to write it, so they get a short time to become idle. A
        thread that stays busy is not waited for, but data in sockets is always read. If the caller
        holds the broker's lock, as a fault callback does, this returns immediately, because other
        threads could not make progress.

        Returns:
            Whether all other threads are idle and nothing new was read.
        """
        if self.holds_lock():
            return False
        advancing = getattr(self.broker.clock, "_advancing_thread", None)
        if advancing not in {None, threading.get_ident()}:
            idle = False  # the thread that advances the clock is waiting for this one
        else:
            idle = has_no_other_threads() or wait_until_idle(self._busy_timeout)
            self._busy_timeout = BUSY_THREAD_TIMEOUT if idle else self._busy_timeout / 2
        changes, hosted = self.broker.recorder.changes, self.broker._hosted
        # With all threads idle, split data has fully arrived, unless its sender is another process.
        wait_until_read(
            hosted, quiet=1 if idle and not external_connections(hosted) else QUIET_ITERATIONS
        )
        self._read_late_data()
        return idle and self.broker.recorder.changes == changes

    def wait_for_faults(self) -> bool:
        """Block until postponed faults and any recovery are over. Return whether there were any."""
        postponed, recovery = self.broker.faults._postponed, self.recovery
        if not (postponed.pending or recovery) or self.holds_lock():
            return False
        waited = bool(postponed.pending) or self._is_recovering()
        postponed.wait()
        if recovery is not None and running_loop() is None:
            recovery.wait()
        return waited

    def _is_recovering(self) -> bool:
        """Return whether an explored fault is causing a delay that the test cannot expect."""
        recovery = self.recovery
        if recovery is None:
            return False
        return bool(self.broker.faults._postponed.pending or recovery.reasons())

    def _extended(self, deadline: Deadline) -> Deadline:
        """Return a new deadline during a recovery, so that it does not count toward a timeout."""
        if not self._is_recovering():
            return deadline
        return max(Deadline(deadline.seconds), Deadline(None), key=lambda each: each.seconds)

    def read_pending(self) -> None:
        """Let the servers read the data that clients have already sent, without waiting for
        threads.
        """
        if self.broker._hosted and not self.holds_lock():
            read_pending(self.broker._hosted)
            self._read_late_data()

    def _read_late_data(self) -> None:
        """Let the servers read the data that was still on its way to their sockets."""
        this = threading.current_thread()
        servers = [each for each in self.broker._hosted if each._thread is not this]
        if wait_until_arrived(servers):
            read_pending(servers)

    def unread(self) -> list[str]:
        """Describe the data that is in or between the sockets, one line each."""
        hosted = self.broker._hosted
        return [*in_transit_to_servers(hosted), *unread_by(hosted)]

    def holds_lock(self) -> bool:
        """Return whether the calling thread holds the broker's lock."""
        try:
            self._changed.notify(0)  # raises unless this thread holds the lock
        except RuntimeError:
            return False
        return True

    def settle(
        self, request: SettleRequest, timeout: float | None, drive: Callable[[], object] | None
    ) -> None:
        """Block until nothing is in flight; see `VHostInspector.settle`."""
        __tracebackhide__ = True
        self.catch_up()
        deadline = Deadline(timeout)
        while not self._is_settled(request):
            deadline = self._extended(deadline)
            left = deadline.remaining
            if not left:
                self._on_timeout(request, deadline, blocked_loop_hint())
                return
            if drive is not None:
                drive()
            else:
                self._wait(min(left, POLL_INTERVAL), request.vhosts())

    async def settle_async(
        self,
        request: SettleRequest,
        timeout: float | None,  # noqa: ASYNC109 -- same parameter as `settle`
    ) -> None:
        """Wait until nothing is in flight, without blocking the event loop."""
        deadline = Deadline(timeout)
        self.catch_up()
        while not self._is_settled(request):
            deadline = self._extended(deadline)
            if not deadline.remaining:
                self._on_timeout(request, deadline)
                return
            await asyncio.sleep(SHORT_POLL_INTERVAL)

    def _on_timeout(self, request: SettleRequest, deadline: Deadline, hint: str = "") -> None:
        """Raise `NotSettled`, or only warn if nothing but a disconnected consumer is missing."""
        __tracebackhide__ = True
        missing = self._missing_consumers(request)
        hint = "\n".join(filter(None, [hint, RECONNECT_HINT if missing else ""]))
        error = self._not_settled(request, deadline, hint)
        if (
            not missing
            or self.broker.strict
            or not self._is_settled(replace(request, wait_for_reconnect=False))
        ):
            raise error
        with self._changed:
            self.broker.faults.lost_consumers.forget(missing)
        request.warn(str(error))

    def _missing_consumers(self, request: SettleRequest) -> dict[Consumer, str]:
        if not request.wait_for_reconnect or self.broker.killed or self.recovery is not None:
            return {}
        with self._changed:
            return self.broker.faults.lost_consumers.missing(request.vhosts())

    def wait_for_change(self) -> None:
        """Block until the broker's state changes, but for at most a millisecond."""
        self._wait(SHORT_POLL_INTERVAL, [])

    def _wait(self, seconds: float, vhosts: list[VHost]) -> None:
        if (green := greenlets()) is not None:  # with unpatched threads, a lock would block them
            green.sleep(min(seconds, SHORT_POLL_INTERVAL))
            return
        with self._changed:
            self._changed.wait(
                seconds
                if self.broker.faults._postponed.pending or self._has_deliveries_in_flight(vhosts)
                else min(seconds, SHORT_POLL_INTERVAL)
            )

    def _has_deliveries_in_flight(self, vhosts: list[VHost]) -> bool:
        """Return whether any delivery is in flight.

        This stops at the first one, because it runs once for every delivery that is settled.
        """
        with self._changed:
            clients = [each for vhost in vhosts for each in vhost.connections]
            channels = (channel for each in clients for channel in each.channels)
            held = (entry for channel in channels for entry in channel._unacked_entries())
            return not all(map(self._is_parked, held)) or any(map(any, map(_undrained, clients)))

    def _is_settled(self, request: SettleRequest) -> bool:
        if isinstance(self.broker.clock, ManualClock):
            self.broker.clock._run_due_now()
        before = self.broker.recorder.changes
        is_busy = self._has_deliveries_in_flight(request.vhosts()) or self._reasons(request)
        if is_busy or self.unread():
            return False
        return not self._reasons(request) and self.broker.recorder.changes == before

    def _reasons(self, request: SettleRequest) -> list[str]:
        """Describe everything in flight in the model, and each consumer that is missing."""
        vhosts, consumed = request.vhosts(), request.consumed
        with self._changed:
            held = [reason for vhost in vhosts for reason in in_flight(vhost, self._is_parked)]
            held += self.broker.faults.delayed_confirms.reasons(vhosts)
            held += self.broker.faults.deferred.reasons(vhosts)
            held += self.broker.faults._postponed.reasons(vhosts)
            held += self._missing_consumers(request).values()
            held += [] if self.recovery is None else self.recovery.reasons()
            queues = [queue for vhost in vhosts for queue in vhost.queues.values()]
            busy = {queue.name for queue in queues if queue.consumers} if consumed else ()
        held += [f"queue {name!r} has no consumer" for name in consumed if name not in busy]
        for more in self._extra_reasons:
            held += more()
        return held

    def held(self) -> dict[Channel, Entry]:
        """Return the channels with unacked deliveries that are not parked, each with
        one of them.
        """
        with self._changed:
            return {
                channel: entry
                for vhost in self.broker.vhosts.values()
                for connection in vhost.connections
                for channel in connection.channels
                if (entry := next(filterfalse(self._is_parked, channel._unacked.values()), None))
            }

    def describe_unacked(self, channels: Iterable[Channel]) -> list[str]:
        """Describe the unacked deliveries on these channels, one line per consumer and queue."""
        with self._changed:
            return [
                each for channel in channels for each in _describe_unacked(channel, self._is_parked)
            ]

    def celery_hint(self, vhosts: list[VHost]) -> list[str]:
        """Return a hint if Celery workers hold ETA tasks that do not follow the test's clock.

        Call with the broker's lock held.
        """
        held = (entry for vhost in vhosts for entry in vhost.unacked_entries())
        headers = [entry.message.headers for entry in held if not self._is_parked(entry)]
        times = sorted(str(each["eta"]) for each in headers if each.get("eta") and "task" in each)
        if not times:
            return []
        tasks = "a task" if len(times) == 1 else f"{len(times)} tasks"
        hint = (
            f"a Celery worker is holding {tasks} until {times[0]} in real time: use "
            "minibroker.testing.celery.follow_clock(app, broker) to make it follow the "
            "broker's clock"
        )
        return [hint]

    def _is_parked(self, entry: Entry) -> bool:
        ignored = self.ignored_queues.get(entry.queue.vhost.name)
        if ignored and matches_any(entry.queue.name, ignored):
            return True
        return any(parks(entry) for parks in self._parked)

    def _not_settled(self, request: SettleRequest, deadline: Deadline, hint: str) -> NotSettled:
        vhosts = request.vhosts()
        reasons = [*self._reasons(request), *self.unread()]
        if not reasons:
            reasons.append("messages are circulating endlessly, or new activity keeps occurring")
        lines: list[str] = []
        due = self.broker._next_deadline()
        if due is not None:
            now = format_time(self.broker.clock.now())
            lines.append(f"next deadline: {format_time(due)}; current clock time: {now}")
        with self._changed:
            lines += self.celery_hint(vhosts)
            message, times = self.broker.recorder.most_requeued([vhost.name for vhost in vhosts])
        if message is not None and times > 1:
            lines.append(f"most often requeued: {MessageView(message)}{requeued_text(times)}")
        lines += section("injected faults", self.broker.faults.happened[-MAX_RECENT:])
        return not_settled(deadline, reasons, *lines, hint)


def blocked_loop_hint(called: str = "settle()", instead: str = "settle_async()") -> str:
    """Return a hint to use the async method if this thread runs an event loop, or else ""."""
    if running_loop() is None:
        return ""
    return (
        f"{called} was called in a coroutine and blocked its event loop: use `await "
        f"{instead}` instead"
    )


def in_flight(vhost: VHost, parked: Callable[[Entry], bool] = lambda _: False) -> Iterator[str]:
    """Describe unacked deliveries, undrained auto-ack deliveries and uncommitted publishes.

    Deliveries for which `parked` returns true are omitted. Call with the broker's lock held.
    """
    for connection in vhost.connections:
        for channel in connection.channels:
            yield from _describe_unacked(channel, parked)
            if channel._transaction is not None and channel._transaction.published:
                count = len(channel._transaction.published)
                yield f"{describe_channel(channel)} has not committed {count} publishes"
        yield from _describe_paused_workers(connection)
        if waiting := list(_undrained(connection)):
            name = describe_connection(connection)
            bodies = samples([item.message.body for item in waiting])
            yield f"{len(waiting)} auto-ack deliveries for {name} have not been read yet{bodies}"


def _describe_paused_workers(connection: Connection) -> Iterator[str]:
    """Describe the messages that a `Worker` between two jobs is about to fetch."""
    for channel in connection.channels:
        queue = getattr(channel, "worker_queue", None)
        if queue is None or channel.consumers or not queue.message_count:
            continue
        if not any(each._unacked for each in connection.channels):
            yield f"{describe_channel(channel)} has not fetched from queue {queue.name!r} yet"


def _undrained(connection: Connection) -> Iterator[Entry]:
    """Yield the auto-ack deliveries that are still in a connection's delivery queue."""
    for item in list(connection.delivery_queue):  # a copy: the client pops items without the lock
        if isinstance(item, Entry) and item.consumer is not None and item.consumer.no_ack:
            yield item


def _describe_unacked(channel: Channel, parked: Callable[[Entry], bool]) -> Iterator[str]:
    groups: dict[tuple[object, object], list[Entry]] = {}
    for entry in channel._unacked_entries():
        if not parked(entry):
            groups.setdefault((entry.consumer, entry.queue), []).append(entry)
    for entries in groups.values():
        consumer, queue = entries[0].consumer, entries[0].queue
        holder = describe_channel(channel) if consumer is None else describe_consumer(consumer)
        held = samples([each.message.body for each in entries])
        behind = f", {queue.message_count} more are ready" if queue.message_count else ""
        yield f"{holder} holds {len(entries)} unacked from queue {queue.name!r}{held}{behind}"
