"""Stores the publishes of an asyncio connection in batches, with a thread for the disk I/O.

One batch is written at a time. The publishes and deletions that arrive meanwhile form the next one,
so they share a sync.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from threading import Thread

from minibroker.common.green import new_queue

from ...exceptions import MessageNacked, MessageReturned
from ...outbox.host import Waiter
from ...outbox.spool import StoredMessage
from ...outbox.store import MessageStore
from .loop_host import LoopHost, LoopPublisher

LOOP_CHECK_INTERVAL = 0.25
"""Seconds between the thread's checks that the event loop has not been closed."""
type Outcome = asyncio.Future[Exception | None]
"""Completes a call, with the error that the call raises."""
type Done = Callable[[Exception | None], None]
"""Called in the event loop after disk I/O, with the error if it has failed."""


@dataclass(slots=True, eq=False)
class Publish(Waiter):
    """A call of `publish`, from its start until its message is confirmed or left in the buffer."""

    message: StoredMessage
    publisher: LoopPublisher
    seconds: float | None
    outcome: Outcome
    on_finished: Callable[[Publish, Exception | None], None]
    key: int | Exception | None = None
    """The result of writing the message."""
    full_since: float | None = None
    """The loop's time at which the call began to wait for room in the buffer."""

    @property
    def is_waiting(self) -> bool:
        """Whether the call has neither returned nor been cancelled."""
        return not self.outcome.done()

    def claim(self, error: Exception) -> bool:
        """Return whether the call will raise an error, or pass it to `on_return`."""
        is_handled = isinstance(error, MessageReturned) and self.publisher.has_return_callbacks
        needs_confirms = isinstance(error, MessageNacked | MessageReturned) and not is_handled
        is_reported = self.publisher.channel._confirming or not needs_confirms
        return is_reported and self.is_waiting

    def finish(self, error: Exception | None) -> None:
        """End the call."""
        self.on_finished(self, error)


class Writer:
    """The writing side of a `MessageStore`. Call it from the event loop.

    Each batch ends with a call of `on_written`, which receives the error of its deletions, if any.
    The thread calls `on_abandoned` if the event loop is closed before the store is.
    """

    store: MessageStore
    """Set by the first job."""

    def __init__(self, host: LoopHost, on_written: Done, on_abandoned: Callable[[], None]) -> None:
        self._host, self._on_written, self._on_abandoned = host, on_written, on_abandoned
        self.waiting: deque[Publish] = deque()
        """The publishes that are not in a batch yet."""
        self.batch: list[Publish] = []
        self.is_busy = self.is_open = False
        self._after_deletion: list[Done] | None = None
        """The callbacks that wait for the batch's deletions, or `None` if it has none."""
        self._after_next: list[Done] = []
        self._jobs: SimpleQueue[tuple[Callable[[], None], Done]] = new_queue()
        # A daemon, because at exit it may be waiting for an event loop that no longer runs.
        Thread(target=self._run, name="minibroker-outbox", daemon=True).start()

    @property
    def pending(self) -> int:
        """The number of publishes that have not been stored yet."""
        return len(self.waiting) + len(self.batch)

    def submit(self, job: Callable[[], None], done: Done) -> None:
        """Run a job in the thread, which ends after the first job that leaves `is_open` false."""
        self._jobs.put((job, done))

    def when_deleted(self, done: Done) -> None:
        """Call `done` once no restart would send the messages that have been removed so far."""
        callbacks = self._after_next if self.store.unerased else self._after_deletion
        if callbacks is None:
            done(None)
        else:
            callbacks.append(done)

    def write(self, publishes: list[Publish]) -> None:
        """Start the next batch, unless it would be empty. The writer must not be busy."""
        self.batch, removed = publishes, self.store.unerased or []
        if removed:
            self.store.unerased, self._after_deletion, self._after_next = [], self._after_next, []
        if self.store.is_durable and (publishes or removed):
            self.is_busy = True
            self.submit(partial(self._write, removed), self._end_batch)
        elif publishes:
            self._add(publishes)
            self._end_batch(None)

    def _end_batch(self, error: Exception | None) -> None:
        callbacks, self._after_deletion, self.is_busy = self._after_deletion, None, False
        for done in callbacks or ():
            done(error)
        self._on_written(error)
        self.batch = []

    # -- In the thread

    def _run(self) -> None:
        self._perform(*self._jobs.get())
        while self.is_open:
            try:
                self._perform(*self._jobs.get(timeout=LOOP_CHECK_INTERVAL))
            except Empty:
                if self._host.loop.is_closed() and self._jobs.empty():
                    self._on_abandoned()

    def _perform(self, job: Callable[[], None], done: Done) -> None:
        failure = None
        try:
            job()
        except Exception as error:  # noqa: BLE001 -- passed to the event loop
            failure = error
        with suppress(RuntimeError):  # the loop is closed
            self._host.loop.call_soon_threadsafe(done, failure)

    def _write(self, removed: list[int]) -> None:
        try:
            self.store.erase(removed)
        finally:
            if self.batch:
                self._add(self.batch)

    def _add(self, publishes: list[Publish]) -> None:
        """Write messages and set each `key`. One that cannot be written does not fail the rest."""
        try:
            self.store.save_topology(self._host.topology)
            keys = self.store.write([each.message for each in publishes])
        except Exception as error:  # noqa: BLE001 -- raised by the publish
            if len(publishes) == 1:
                publishes[0].key = error
                return
            for each in publishes:
                self._add([each])
        else:
            for each, key in zip(publishes, keys, strict=True):
                each.key = key
