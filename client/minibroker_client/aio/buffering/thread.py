"""The thread that stores and sends the buffered messages of one asyncio connection."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from threading import Thread
from typing import TypeVar

from minibroker.common.green import new_queue

from ...lifecycle.steps import TRANSPORT_ERRORS
from ...outbox.sender import Sender
from .loop_channel import LOOP_CHECK_INTERVAL
from .loop_host import LoopHost

logger = logging.getLogger(__name__)
T = TypeVar("T")
MAX_FAILURES = 100
"""The number of an in-memory buffer's errors that are retained for `wait_for_confirms`."""


class OutboxThread:
    """Runs jobs in order, and sends the stored messages in between.

    Any thread may call `submit` and `wake`. The other public methods must run as jobs.
    """

    sender: Sender

    def __init__(self, host: LoopHost) -> None:
        self._host = host
        self._jobs: SimpleQueue[Callable[[], None]] = new_queue()
        self._is_woken, self._is_stopped = False, True
        self._shell = host.shell
        """The transport connection on which the sender was last restarted."""
        self.final_count: int | None = None
        """The number of messages that `stop` has left in the directory."""
        self._flushes: list[Future[Exception | None]] = []
        self._barriers: dict[Future[Exception | None], list[int]] = {}
        """The futures of `when_sent`, each with the keys of the messages that it waits for."""
        self._failures: deque[Exception] = deque(maxlen=MAX_FAILURES)
        # A daemon, because at exit it may be waiting for an event loop that no longer runs.
        Thread(target=self._run, name="minibroker-outbox", daemon=True).start()

    def submit(self, job: Callable[[], T]) -> Future[T]:
        """Schedule a job, which cannot be cancelled."""
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()
        self._jobs.put(partial(_complete, future, job))
        return future

    def wake(self) -> None:
        """Schedule a check for confirms and unsent messages."""
        if not self._is_woken:
            self._is_woken = True
            self._jobs.put(self.step)

    def open(self, create: Callable[[], Sender]) -> None:
        """Open the store. This must be the first job. If it fails, the thread ends."""
        self.sender, self._is_stopped = create(), False

    def when_flushed(self, result: Future[Exception | None]) -> None:
        """Complete a future with the oldest failure, if any, once no confirm is outstanding."""
        self._flushes = [*(each for each in self._flushes if not each.done()), result]
        self.step()

    def when_sent(self, result: Future[Exception | None]) -> None:
        """Complete a future once the messages that are stored now are confirmed or refused.

        If sending fails unexpectedly, the future's result is that error.
        """
        self._barriers[result] = [key for key, _ in self.sender.store.pending()]
        self.step()

    def stop(self) -> None:
        """Release the store, and end the thread."""
        self._is_stopped = True
        try:
            self.sender.settle()
            store = self.sender.store
            self.final_count = len(store) if store.is_durable else 0
        finally:
            self.sender.close()

    def _run(self) -> None:
        self._jobs.get()()  # `open`
        while not self._is_stopped:
            try:
                job = self._jobs.get(timeout=LOOP_CHECK_INTERVAL)
            except Empty:
                job = self.stop if self._host.loop.is_closed() else self.step
            with self._host.lock:
                job()

    def step(self) -> None:
        """Process confirms, send the stored messages that are due, and report failures."""
        self._is_woken = False
        try:
            with suppress(*self._host.connection_errors):  # the next connection resends
                self._send()
            self._report()
            self._end_barriers()
        except Exception as error:
            logger.exception("the publish buffer failed to send its messages, and will retry")
            failure = error
            self._flushes += self._barriers
            self._barriers.clear()
            self._end_flushes(lambda: failure)

    def _send(self) -> None:
        sender, shell = self.sender, self._host.shell
        sender.settle()
        if not self._host.connected:
            self._host.report_loss()
            return
        if sender.in_flight and not sender.has_channel:
            sender.wait_for_confirms(0, 0)  # handles the error that has closed the channel
        if shell is not self._shell:
            self._shell = shell
            if not sender.has_channel:
                sender.store.adopt_unowned()
                sender.restart(reconnected=True)
        elif not sender.has_channel:
            sender.restart()
        sender.send_unsent()
        sender.retry_refused()

    def _report(self) -> None:
        while (error := self._next_failure(waited=False)) is not None:
            logger.warning("a buffered message was not delivered: %s", error)
            self._failures.append(error)
        if not self.sender.expects_confirms:
            self._end_flushes(partial(self._next_failure, waited=True))

    def _end_barriers(self) -> None:
        store, refused = self.sender.store, self.sender.outcomes.refusals.by_key
        for result, keys in list(self._barriers.items()):
            while keys and (store.get(keys[-1]) is None or keys[-1] in refused):
                keys.pop()
            if result.done() or not keys:
                del self._barriers[result]
                if result.set_running_or_notify_cancel():
                    result.set_result(None)

    def _next_failure(self, waited: bool) -> Exception | None:
        if waited and self._failures:
            return self._failures.popleft()
        try:
            self.sender.outcomes.report(waited)
        except (*TRANSPORT_ERRORS, TypeError, ValueError) as error:
            return error
        return None

    def _end_flushes(self, outcome: Callable[[], Exception | None]) -> None:
        flushes, self._flushes = self._flushes, []
        for each in flushes:
            if each.set_running_or_notify_cancel():
                _complete(each, outcome)


def _complete(future: Future[T], job: Callable[[], T]) -> None:
    try:
        future.set_result(job())
    except Exception as error:  # noqa: BLE001 -- raised by the task that awaits the future
        future.set_exception(error)
