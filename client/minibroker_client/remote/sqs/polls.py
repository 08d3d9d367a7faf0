"""Interruptible SQS long polls.

A long poll cannot be cancelled: SQS replies within 20 seconds and leases the messages in its reply.
Each poll therefore runs in its own thread. If its caller has stopped waiting, the received messages
are requeued.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue

from ..driver import Leased

ABANDONED_POLL_TIMEOUT = 1.0
"""Seconds to wait for an abandoned poll to return with messages that were just requeued."""


class Poll:
    """One long poll. `results` receives the outcome, or `None` if the caller is interrupted."""

    def __init__(self) -> None:
        self.results: SimpleQueue[list[Leased] | BaseException | None] = SimpleQueue()
        self.abandoned = False
        """Whether the caller has stopped waiting for the result."""
        self.awaited = False
        """Whether `wait_for_abandoned` has already waited for this poll."""
        self.finished = threading.Event()


class Polls:
    """The long polls of one connection. Thread-safe, and safe to call from a signal handler."""

    def __init__(self, requeue: Callable[[list[Leased]], object]) -> None:
        """Store `requeue`, which is called with the messages that an abandoned poll receives."""
        self._requeue = requeue
        self._lock = threading.RLock()
        self._polls: list[Poll] = []

    def poll(self, receive: Callable[[], list[Leased]]) -> list[Leased]:
        """Run `receive` in a thread and return its messages, or an empty list if interrupted."""
        poll = Poll()
        self._polls.append(poll)
        thread = threading.Thread(
            target=self._run, args=(poll, receive), name="minibroker-sqs", daemon=True
        )
        thread.start()
        answer = None
        try:
            answer = poll.results.get()
        finally:
            if answer is None:
                self._abandon(poll)
        if isinstance(answer, BaseException):
            raise answer
        return answer or []

    def _run(self, poll: Poll, receive: Callable[[], list[Leased]]) -> None:
        answer: list[Leased] | BaseException
        try:
            answer = receive()
        except BaseException as error:  # noqa: BLE001 -- re-raised in the waiting thread
            answer = error
        with self._lock:
            poll.results.put(answer)
            abandoned = poll.abandoned
        if abandoned:
            self._requeue_results(poll)
        self._polls.remove(poll)
        poll.finished.set()

    def _abandon(self, poll: Poll) -> None:
        with self._lock:
            poll.abandoned = True
        self._requeue_results(poll)

    def _requeue_results(self, poll: Poll) -> None:
        """Requeue the messages that an abandoned poll has received."""
        with suppress(Empty):
            while True:
                answer = poll.results.get_nowait()
                if isinstance(answer, list) and answer:
                    self._requeue(answer)

    def interrupt(self) -> None:
        """Make all waiting callers return an empty list."""
        for poll in list(self._polls):
            poll.results.put(None)

    def wait_for_abandoned(self) -> None:
        """Wait briefly for abandoned polls, which may have received a message just requeued."""
        for poll in list(self._polls):
            if poll.abandoned and not poll.awaited:
                poll.awaited = True  # wait only once: the poll also requeues later messages
                poll.finished.wait(ABANDONED_POLL_TIMEOUT)
