"""Waiting until nothing is in flight, instead of sleeping for long enough.

Nothing is in flight when no delivery is unacked, none waits to be written or drained, no bytes of a
client wait to be read, and nothing is due. What a client does behind an early ack, or with a
delivery that it need not ack, no broker can see.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from itertools import filterfalse
from typing import TYPE_CHECKING

from ...clock import ManualClock
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.naming import name_of_channel, name_of_connection, name_of_consumer
from ...model.queues import Entry
from ...model.vhost import VHost
from ..texts import LATEST, requeued_text, samples, section, shown_time
from ..watching.messages import MessageView
from .deadline import Deadline
from .threads import is_alone, wait_for_rest
from .unread_bytes import QUIET, outsiders, take_in, unread_by, wait_until_read

if TYPE_CHECKING:
    from ..kit_broker import TestBroker

LOOK = 0.02
"""Seconds until the next look, unless something changes before."""
SOON = 0.001
"""The same when it is only a matter of bytes that a server is about to read."""
BUSY = 0.05
"""Seconds that a question waits for busy threads; half of it each time that was in vain."""


class NotSettled(AssertionError, TimeoutError):
    """There was still something in flight when the time was over; the text says who holds what."""


def not_settled(deadline: Deadline, reasons: Iterable[str], *more: str) -> NotSettled:
    """The error for a wait that ended for these reasons; `more` are lines below them, or empty."""
    lines = section(f"not settled within {deadline.seconds} seconds", reasons)
    return NotSettled("\n".join([*lines, *filter(None, more)]))


class Settler:
    """Waits for one broker. Thread-safe."""

    def __init__(self, broker: TestBroker) -> None:
        self.broker = broker
        self._extra: list[Callable[[], list[str]]] = []
        self._parked: list[Callable[[Entry], bool]] = []
        self._patience = BUSY
        self._changed = broker.recorder.activity

    @contextmanager
    def knowing(
        self, parked: Callable[[Entry], bool], extra: Callable[[], list[str]]
    ) -> Iterator[None]:
        """While the context lasts, the unacked deliveries that `parked` accepts are not waited for,
        and `extra` gives further reasons not to be settled.
        """
        self._parked.append(parked)
        self._extra.append(extra)
        try:
            yield
        finally:
            self._parked.remove(parked)
            self._extra.remove(extra)

    def catch_up(self) -> bool:
        """Return when the broker has what clients were told to send; whether nobody is at work.

        Other threads may still be about to send it. One that is busy with something else is not
        waited for, but what lies in a socket is read. A thread that holds the broker's lock, as
        what a fault calls, does not wait: they could not go on.
        """
        if self.holds_lock():
            return False
        advancing = getattr(self.broker.clock, "advancing", None)
        if advancing not in {None, threading.get_ident()}:
            resting = False  # that thread waits for this one
        else:
            resting = is_alone() or wait_for_rest(self._patience)
            self._patience = BUSY if resting else self._patience / 2
        changes, hosted = self.broker.recorder.changes, self.broker.hosted
        # What comes in pieces has come, but from other processes.
        wait_until_read(hosted, quiet=1 if resting and not outsiders(hosted) else QUIET)
        return resting and self.broker.recorder.changes == changes

    def take_in(self) -> None:
        """Return when the broker has what clients have sent by now; no work is waited for."""
        if self.broker.hosted and not self.holds_lock():
            take_in(self.broker.hosted)

    def holds_lock(self) -> bool:
        """Whether this thread holds the broker's lock."""
        try:
            self._changed.notify(0)  # an error for a thread that does not hold the lock
        except RuntimeError:
            return False
        return True

    def settle(
        self,
        vhosts: Callable[[], list[VHost]],
        timeout: float | None,
        drive: Callable[[], object] | None,
        consumed: Collection[str],
    ) -> None:
        """Return when nothing is in flight in these virtual hosts; see `Questions.settle`."""
        __tracebackhide__ = True
        self.catch_up()
        deadline = Deadline(timeout)
        while not self._is_settled(vhosts(), consumed):
            left = deadline.left
            if not left:
                raise self._not_settled(vhosts(), deadline, consumed, blocked_loop_hint())
            if drive is not None:
                drive()
            else:
                self._wait(min(left, LOOK), vhosts())

    async def settle_async(
        self,
        vhosts: Callable[[], list[VHost]],
        timeout: float | None,  # noqa: ASYNC109 -- the name is that of `settle`
        consumed: Collection[str],
    ) -> None:
        """As `settle`, in a coroutine."""
        deadline = Deadline(timeout)
        self.catch_up()
        while not self._is_settled(vhosts(), consumed):
            if not deadline.left:
                raise self._not_settled(vhosts(), deadline, consumed)
            await asyncio.sleep(SOON)

    def wait_for_change(self) -> None:
        """Return when something happens, and after a moment in any case."""
        with self._changed:
            self._changed.wait(SOON)

    def _wait(self, seconds: float, vhosts: list[VHost]) -> None:
        with self._changed:
            self._changed.wait(seconds if self._is_held(vhosts) else min(seconds, SOON))

    def _is_held(self, vhosts: list[VHost]) -> bool:
        """Whether a delivery is in flight. It stops at the first one: there is a look for each."""
        with self._changed:
            clients = [each for vhost in vhosts for each in vhost.connections]
            channels = (channel for each in clients for channel in each.channels)
            held = (entry for channel in channels for entry in channel.handed_out())
            return not all(map(self._is_parked, held)) or any(map(any, map(_not_taken, clients)))

    def _is_settled(self, vhosts: list[VHost], consumed: Collection[str]) -> bool:
        if isinstance(self.broker.clock, ManualClock):
            self.broker.clock.catch_up()
        before = self.broker.recorder.changes
        is_busy = self._is_held(vhosts) or self._reasons(vhosts, consumed)
        if is_busy or unread_by(self.broker.hosted):
            return False
        return not self._reasons(vhosts, consumed) and self.broker.recorder.changes == before

    def _reasons(self, vhosts: list[VHost], consumed: Collection[str]) -> list[str]:
        """What is in flight in these virtual hosts, as far as the model knows, and which of these
        queues have no consumer.
        """
        with self._changed:
            held = [reason for vhost in vhosts for reason in in_flight(vhost, self._is_parked)]
            held += self.broker.faults.late_confirms.reasons(vhosts)
            queues = [queue for vhost in vhosts for queue in vhost.queues.values()]
            busy = {queue.name for queue in queues if queue.consumers} if consumed else ()
        held += [f"nobody consumes queue {name!r}" for name in consumed if name not in busy]
        for more in self._extra:
            held += more()
        return held

    def held(self) -> dict[Channel, Entry]:
        """The channels with deliveries that somebody may be at work with, and one of each."""
        with self._changed:
            return {
                channel: entry
                for vhost in self.broker.vhosts.values()
                for connection in vhost.connections
                for channel in connection.channels
                if (entry := next(filterfalse(self._is_parked, channel.unacked.values()), None))
            }

    def holders(self, channels: Iterable[Channel]) -> list[str]:
        """Who holds which deliveries on these channels, each in a sentence."""
        with self._changed:
            return [each for channel in channels for each in _held_by(channel, self._is_parked)]

    def celery_hint(self, vhosts: list[VHost]) -> list[str]:
        """A line if Celery's workers hold tasks until a time that the test's clock never brings.

        Called under the broker's lock.
        """
        held = (entry for vhost in vhosts for entry in vhost.handed_out())
        headers = [entry.message.headers for entry in held if not self._is_parked(entry)]
        times = sorted(str(each["eta"]) for each in headers if each.get("eta") and "task" in each)
        if not times:
            return []
        tasks = "a task" if len(times) == 1 else f"{len(times)} tasks"
        hint = (
            f"a worker of Celery holds {tasks} until {times[0]}, by its own clock: only within "
            "minibroker.testing.celery.follow_clock(app, broker) the broker's clock counts"
        )
        return [hint]

    def _is_parked(self, entry: Entry) -> bool:
        return any(parks(entry) for parks in self._parked)

    def _not_settled(
        self, vhosts: list[VHost], deadline: Deadline, consumed: Collection[str], hint: str = ""
    ) -> NotSettled:
        reasons = [*self._reasons(vhosts, consumed), *unread_by(self.broker.hosted)]
        if not reasons:
            reasons.append("messages go round without end, or something new happens all the time")
        lines: list[str] = []
        due = self.broker.next_deadline()
        if due is not None:
            now = shown_time(self.broker.clock.now())
            lines.append(f"next thing that falls due: {shown_time(due)}; the clock stands at {now}")
        with self._changed:
            lines += self.celery_hint(vhosts)
            message, times = self.broker.recorder.most_requeued([vhost.name for vhost in vhosts])
        if message is not None and times > 1:
            lines.append(f"given back most often: {MessageView(message)}{requeued_text(times)}")
        lines += section("faults of the test", self.broker.faults.happened[-LATEST:])
        return not_settled(deadline, reasons, *lines, hint)


def blocked_loop_hint(called: str = "settle()", instead: str = "settle_async()") -> str:
    """A hint if the thread that has waited runs an event loop; else empty."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return ""
    return (
        f"{called} was called in a coroutine, so that nothing else went on in its event loop: "
        f"use `await {instead}` there"
    )


def in_flight(vhost: VHost, parked: Callable[[Entry], bool] = lambda _: False) -> Iterator[str]:
    """Who holds what: everything that was handed out and is not settled, each in a sentence.

    But for what is `parked`. Called under the broker's lock.
    """
    for connection in vhost.connections:
        for channel in connection.channels:
            yield from _held_by(channel, parked)
            if channel.transaction is not None and channel.transaction.published:
                count = len(channel.transaction.published)
                yield f"{name_of_channel(channel)} has not committed {count} publishes"
        if waiting := list(_not_taken(connection)):
            name = name_of_connection(connection)
            bodies = samples([item.message.body for item in waiting])
            yield f"{len(waiting)} deliveries for {name} were not taken yet{bodies}"


def _not_taken(connection: Connection) -> Iterator[Entry]:
    """Deliveries that need no ack, and still lie in its outbox."""
    for item in list(connection.outbox):  # its client takes from it without the lock
        if isinstance(item, Entry) and item.consumer is not None and item.consumer.no_ack:
            yield item


def _held_by(channel: Channel, parked: Callable[[Entry], bool]) -> Iterator[str]:
    groups: dict[tuple[object, object], list[Entry]] = {}
    for entry in channel.handed_out():
        if not parked(entry):
            groups.setdefault((entry.consumer, entry.queue), []).append(entry)
    for entries in groups.values():
        consumer, queue = entries[0].consumer, entries[0].queue
        who = name_of_channel(channel) if consumer is None else name_of_consumer(consumer)
        held = samples([each.message.body for each in entries])
        behind = f", {queue.message_count} more are ready" if queue.message_count else ""
        yield f"{who} holds {len(entries)} unacked of queue {queue.name!r}{held}{behind}"
