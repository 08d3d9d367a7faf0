"""Lets several threads share the delivery queue of one in-process connection.

One thread drains the deliveries. Any number of other threads may wait for confirms: they handle
events but leave deliveries in the queue.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import cast

from ..common.delivery_index import DeliveryIndex
from ..common.interrupts import uninterruptible
from ..common.real_time import drain_timeout, monotonic
from ..errors import MiniBrokerError
from ..model.channel import Channel
from ..model.connection import Event, WaitableConnection
from ..model.events import Cancelled, Confirmed, Returned
from ..model.queues import Consumer, Entry

POLL_INTERVAL = 0.01
"""Seconds between a waiting thread's checks of whether another thread has handled its confirm."""
READ_LOCK_TIMEOUT = 1.0
"""Seconds that a thread waits for the read lock before it proceeds without it.

A callback that holds the lock may itself be waiting for this thread.
"""


class DeliveryReader:
    """A thread-safe reader of one connection's delivery queue, for use by a client.

    Args:
        connection: The connection to read from.
        handle_event: Called with each event, never with the broker lock held.
        translate_error: Converts a broker error into the client's exception.
    """

    def __init__(
        self,
        connection: WaitableConnection,
        handle_event: Callable[[Event], None],
        translate_error: Callable[[MiniBrokerError], Exception],
    ) -> None:
        self._connection = connection
        self._index = connection._delivery_index
        # The test kit's subclass of the deque must see every delivery that is popped.
        self._index.enabled = type(connection.delivery_queue) is deque
        self._handle_event = handle_event
        self._translate_error = translate_error
        self._read_lock = threading.RLock()
        """Held from taking an event until it has been handled, to preserve the order of events.

        A confirm must not overtake the return of its message, and an ack for multiple messages must
        not overtake the nack for one of them.
        """
        self._events: deque[Event] = deque()
        """Events that were taken from between the deliveries and have not been handled yet."""
        self._scanned_to: tuple[Consumer, int] | None = None
        """The consumer and tag of the delivery up to which the queue has been scanned
        for events.
        """

    def take(self, timeout: float | None) -> Entry | Event | None:
        """Wait for the next item and return it. Confirms and returns are handled here and give
        `None`.

        Raises:
            TimeoutError: No item arrived within `timeout` seconds.
        """
        if not self._connection.delivery_queue:
            try:
                self._connection._wait(timeout)
            except MiniBrokerError as error:
                raise self._translate_error(error) from error
        return self._with_read_lock(self._take_next)

    @uninterruptible
    def commit_and_confirm(self) -> None:
        """Run the pending commit in this thread, and handle its confirm if nothing else is queued.

        This is a shortcut before `wait_for`, for a publisher that waits for each confirm.
        """
        connection = self._connection
        queued, journal = connection.delivery_queue, connection.vhost.broker.journal
        if queued or journal is None:
            return
        journal.committer.commit_pending_confirms()
        acquired: list[bool] = []
        try:
            acquired += map(self._read_lock.acquire, (False,))  # see `_with_read_lock`
            if acquired[0] and len(queued) == 1:
                with connection.vhost.lock:
                    confirm = queued.popleft() if queued and type(queued[0]) is Confirmed else None
                if isinstance(confirm, Confirmed):
                    self._handle_event(confirm)
        finally:
            if True in acquired:
                self._read_lock.release()

    def wait_for(
        self, answered: Callable[[], bool], channel: Channel, timeout: float | None
    ) -> bool:
        """Handle events until `answered()` is true. Return False if the channel closes first.

        Raises:
            TimeoutError: The timeout expired first.
        """

        def done() -> bool:
            return answered() or channel.closed

        end = inf if timeout is None else monotonic() + timeout
        while not done():
            remaining = end - monotonic()
            if not self._has_event():
                seconds = max(0, min(remaining, POLL_INTERVAL))
                try:
                    self._connection._wait_until(
                        lambda: self._has_event() or done(), seconds, may_commit=timeout is None
                    )
                except MiniBrokerError as error:
                    raise self._translate_error(error) from error
            self.handle_events()
            if remaining <= 0 and not done():
                raise drain_timeout(timeout)
        if answered():
            return True
        self.handle_events()  # The last confirms, or the reason for the close.
        return answered()

    def handle_events(self) -> None:
        """Handle all queued events, but leave deliveries and consumer cancellations
        in the queue.
        """
        self._with_read_lock(self._handle_events)

    def _with_read_lock(self, read: Callable[[], Entry | Event | None]) -> Entry | Event | None:
        acquired: list[bool] = []
        try:
            # `with` has no timeout. Unlike a call, this stores the result before any interrupt.
            acquired += map(self._read_lock.acquire, (True,), (READ_LOCK_TIMEOUT,), strict=True)
            return read()
        finally:
            if True in acquired:
                self._read_lock.release()

    @uninterruptible
    def _take_next(self) -> Entry | Event | None:
        try:
            item: Entry | Event | None = self._connection.delivery_queue.popleft()
        except IndexError:  # A thread that is waiting for a confirm has taken it.
            return None
        if isinstance(item, DeliveryIndex):
            item = item.pop()
        if not isinstance(item, (Confirmed, Returned)):
            return item
        self._handle_event(item)
        return None

    @uninterruptible
    def _handle_events(self) -> None:
        events = self._events
        try:
            with self._connection.vhost.lock:
                events += self._take_events()
            while events:
                self._handle_event(events.popleft())
        finally:
            while events:  # A handler raised, so put the remaining events back.
                self._scanned_to = None
                self._connection.delivery_queue.appendleft(events.pop())

    def _take_events(self) -> list[Event]:
        """Remove and return the queued events. Requires the broker lock.

        Items are popped from the tail, so that a thread that drains the head without the lock still
        sees them in order.
        """
        delivery_queue = self._connection.delivery_queue
        if self._index:
            return cast("list[Event]", self._index.take(delivery_queue, [None]))
        new: list[Entry | Event] = []
        with suppress(IndexError):
            while delivery_queue and not self._is_scanned(delivery_queue[-1]):
                new.append(delivery_queue.pop())
        events: list[Event] = []
        staying: list[Entry | Event] = []
        for item in reversed(new):
            if not isinstance(item, (Entry, Cancelled, DeliveryIndex)):
                events.append(item)
                continue
            staying.append(item)
            if isinstance(item, Entry) and item.consumer is not None:
                self._scanned_to = item.consumer, item.tag
        delivery_queue.extend(staying)
        return events

    def _has_event(self) -> bool:
        try:
            for item in reversed(self._connection.delivery_queue):
                if isinstance(item, DeliveryIndex):
                    return item.holds(None)
                if not isinstance(item, (Entry, Cancelled)):
                    return True
                if self._is_scanned(item):
                    break
        except RuntimeError:  # Another thread changed the queue during the iteration.
            return True
        return False

    def _is_scanned(self, item: Entry | Event) -> bool:
        return isinstance(item, Entry) and (item.consumer, item.tag) == self._scanned_to
