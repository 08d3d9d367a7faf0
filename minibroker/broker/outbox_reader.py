"""Threads that share a connection in process, and take what lies in its outbox in turns.

One of them drains. Any number wait for confirms: they deal with events, and leave the deliveries.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf

from ..common.real_time import monotonic
from ..errors import MiniBrokerError
from ..events import Cancelled, Confirmed, Returned
from ..model.channel import Channel
from ..model.connection import Event
from ..model.queues import Consumer, Entry
from .local import LocalConnection

LOOK = 0.01
"""Seconds after which a thread that waits looks whether another one has read its answer."""
PATIENCE = 1.0
"""Seconds that a thread waits for its turn: a callback that has the turn may wait for it."""


class OutboxReader:
    """Reads the outbox of one connection for its client. Thread-safe.

    Args:
        connection: whose outbox it is.
        deal_with: called with events, never under the broker's lock.
        failed: gives the client's exception for an error of the broker.
    """

    def __init__(
        self,
        connection: LocalConnection,
        deal_with: Callable[[Event], None],
        failed: Callable[[MiniBrokerError], Exception],
    ) -> None:
        self._connection = connection
        self._deal_with = deal_with
        self._failed = failed
        self._turn = threading.RLock()
        """Held from taking an event until it is dealt with: a confirm must not overtake the return
        of its message, nor one for many messages the refusal of one of them."""
        self._events: deque[Event] = deque()
        """What was taken out from between the deliveries, and is not dealt with yet."""
        self._searched: tuple[Consumer, int] | None = None
        """Consumer and tag of the delivery up to which the outbox has no events to take."""

    def take(self, timeout: float | None) -> Entry | Event | None:
        """Wait for what comes next; None for the answer to a publish, which is dealt with in turn.

        Raises TimeoutError when nothing came in so many seconds.
        """
        if not self._connection.outbox:
            try:
                self._connection.wait(timeout)
            except MiniBrokerError as error:
                raise self._failed(error) from error
        return self._in_turn(self._take_next)

    def wait_for(
        self, answered: Callable[[], bool], channel: Channel, timeout: float | None
    ) -> bool:
        """Deal with events until `answered()`; False when the channel is closed without that.

        Raises TimeoutError after so many seconds.
        """

        def done() -> bool:
            return answered() or channel.closed

        end = inf if timeout is None else monotonic() + timeout
        while not done():
            left = end - monotonic()
            if not self._has_event():
                seconds = max(0, min(left, LOOK))
                try:
                    self._connection.wait_until(lambda: self._has_event() or done(), seconds)
                except MiniBrokerError as error:
                    raise self._failed(error) from error
            self.deal_with_events()
            if left <= 0 and not done():
                raise TimeoutError(f"nothing arrived within {timeout} seconds")
        if answered():
            return True
        self.deal_with_events()  # the last answers, or why it was closed
        return answered()

    def deal_with_events(self) -> None:
        """Deal with the events that have come. Deliveries stay, and the ends of their consumers."""
        self._in_turn(self._deal_with_events)

    def _in_turn(self, read: Callable[[], Entry | Event | None]) -> Entry | Event | None:
        has_turn = self._turn.acquire(timeout=PATIENCE)
        try:
            return read()
        finally:
            if has_turn:
                self._turn.release()

    def _take_next(self) -> Entry | Event | None:
        try:
            item = self._connection.outbox.popleft()
        except IndexError:  # a thread that waits for a confirm has taken it
            return None
        if not isinstance(item, (Confirmed, Returned)):
            return item
        self._deal_with(item)
        return None

    def _deal_with_events(self) -> None:
        events = self._events
        try:
            with self._connection.vhost.guard:
                events += self._take_events()
            while events:
                self._deal_with(events.popleft())
        finally:
            while events:  # one of them has raised
                self._searched = None
                self._connection.outbox.appendleft(events.pop())

    def _take_events(self) -> list[Event]:
        """Under the lock. From the end, so that whoever drains without a lock keeps the order."""
        outbox = self._connection.outbox
        new: list[Entry | Event] = []
        with suppress(IndexError):
            while outbox and not self._is_searched(outbox[-1]):
                new.append(outbox.pop())
        events: list[Event] = []
        staying: list[Entry | Event] = []
        for item in reversed(new):
            if not isinstance(item, (Entry, Cancelled)):
                events.append(item)
                continue
            staying.append(item)
            if isinstance(item, Entry) and item.consumer is not None:
                self._searched = item.consumer, item.tag
        outbox.extend(staying)
        return events

    def _has_event(self) -> bool:
        try:
            for item in reversed(self._connection.outbox):
                if not isinstance(item, (Entry, Cancelled)):
                    return True
                if self._is_searched(item):
                    break
        except RuntimeError:  # another thread has changed it meanwhile
            return True
        return False

    def _is_searched(self, item: Entry | Event) -> bool:
        return isinstance(item, Entry) and (item.consumer, item.tag) == self._searched
