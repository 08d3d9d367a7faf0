"""SQS long polls that outlive the call that starts them.

SQS bills each request, and a long poll cannot be cancelled: it lasts up to 20 seconds, however
short the caller's timeout is. Each queue's poll therefore runs in its own thread, and a later call
can take its messages.

A poll hides its messages for only a few seconds, because the process may have exited by the time
they arrive. The lease starts when a call takes them. If no call does, they are put back.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from queue import Empty, SimpleQueue

from minibroker.common.green import join_thread, new_queue

from ...remote.driver import DriverError, Leased

ABANDONED_POLL_TIMEOUT = 1.0
"""Seconds to wait for an abandoned poll to put its messages back."""
HOLD_FRACTION = 0.4
"""The part of their visibility timeout for which a poll's messages wait for a call."""
MIN_EMPTY_POLL = 1.0
"""The shortest duration of an empty poll, in seconds. A missing queue gives a reply at once."""


class Poll:
    """One long poll, and the messages that it has received."""

    thread: threading.Thread

    def __init__(self, queue: str) -> None:
        self.queue = queue
        self.messages: deque[Leased] = deque()
        self.visible_at = 0.0
        """The monotonic time at which other consumers can receive `messages`."""
        self.error: Exception | None = None
        self.answered = False
        self.abandoned = False
        """Whether messages are put back as soon as they arrive."""
        self.awaited = False
        """Whether `wait_for_abandoned` has already waited for this poll."""
        self.release: SimpleQueue[None] = new_queue()
        """Ends the thread's wait for a call to take the messages."""

    def pop(self, limit: float) -> list[Leased]:
        """Remove and return up to `limit` messages. Thread-safe."""
        taken: list[Leased] = []
        with suppress(IndexError):
            while len(taken) < limit:
                taken.append(self.messages.popleft())
        return taken

    def abandon(self) -> None:
        """Make the thread put back the messages that it has or will receive."""
        self.abandoned = True
        if self.messages:
            self.release.put(None)


class Polls:
    """The long polls of one connection.

    Only one thread at a time may call `wait`. The other methods are thread-safe. There are no
    locks, so that a signal handler can call `interrupt`.

    Args:
        receive: Long-polls a queue for up to the given number of messages.
        visibility_timeout: The seconds for which `receive` hides its messages.
        renew: Starts the leases of received messages, and returns the leases that were lost.
        put_back: Makes received messages available again.
    """

    def __init__(
        self,
        receive: Callable[[str, int], list[Leased]],
        visibility_timeout: float,
        renew: Callable[[list[Leased]], list[Leased]],
        put_back: Callable[[list[Leased]], None],
    ) -> None:
        self._receive = receive
        self._visibility_timeout = visibility_timeout
        self._renew = renew
        self._put_back = put_back
        self._latest: dict[str, Poll] = {}
        self._running: set[Poll] = set()
        self._wakeups: SimpleQueue[None] = new_queue()
        self._interrupted = False

    def is_polling(self, queue: str) -> bool:
        """Return whether a queue has a poll whose outcome has not been taken yet."""
        poll = self._latest.get(queue)
        return poll is not None and bool(not poll.answered or poll.messages or poll.error)

    def held(self, queue: str) -> int:
        """Return the number of a queue's messages that are waiting for `take`."""
        poll = self._latest.get(queue)
        return 0 if poll is None else len(poll.messages)

    def take(self, queue: str, limit: int) -> list[Leased]:
        """Lease up to `limit` messages that a queue's poll has received, or raise its error."""
        poll = self._latest.get(queue)
        if poll is None:
            return []
        if (error := poll.error) is not None:
            poll.error = None
            raise error
        taken = poll.pop(limit)
        if taken and not poll.messages:
            poll.release.put(None)
        if not taken or time.monotonic() >= poll.visible_at:
            return []
        lost = {id(each) for each in self._renew(taken)}
        if time.monotonic() >= poll.visible_at:  # another consumer may have them by now
            return []
        return [each for each in taken if id(each) not in lost]

    def wait(self, limits: Mapping[str, int], timeout: float) -> bool:
        """Poll each queue for up to its limit, until a poll ends or for `timeout` seconds.

        Returns `False` if `interrupt` was called since the last wait.
        """
        if not self._interrupted:
            for queue, limit in limits.items():
                if self.is_polling(queue):
                    self._latest[queue].abandoned = self._latest[queue].awaited = False
                else:
                    self._start(queue, limit)
            with suppress(Empty):
                self._wakeups.get(timeout=timeout)
        if not self._interrupted:
            return True
        self._interrupted = False
        for poll in self._running.copy():  # including those started during the interrupt
            poll.abandon()
        return False

    def _start(self, queue: str, limit: int) -> None:
        poll = Poll(queue)
        poll.thread = threading.Thread(
            target=self._run, args=(poll, limit), name="minibroker-sqs", daemon=True
        )
        self._running.add(poll)
        poll.thread.start()
        self._latest[queue] = poll

    def _run(self, poll: Poll, limit: int) -> None:
        earliest_end = time.monotonic() + MIN_EMPTY_POLL
        try:
            found = self._receive(poll.queue, limit)
            poll.visible_at = time.monotonic() + self._visibility_timeout
            poll.messages += found
            if not found:
                time.sleep(max(earliest_end - time.monotonic(), 0.0))
        except Exception as error:  # noqa: BLE001 -- raised by `take`
            poll.error = None if poll.abandoned else error
        poll.answered = True
        self._wakeups.put(None)
        if poll.messages and not poll.abandoned:
            with suppress(Empty):
                poll.release.get(timeout=self._visibility_timeout * HOLD_FRACTION)
        left = poll.pop(len(poll.messages))
        if left and time.monotonic() < poll.visible_at:
            with suppress(DriverError):  # they reappear after the visibility timeout
                self._put_back(left)
        self._running.discard(poll)

    def interrupt(self) -> None:
        """End the current or the next `wait`, and put back the messages that no call has taken.

        Messages that arrive later are put back too, unless `wait` polls their queue again.
        """
        self._interrupted = True
        self._wakeups.put(None)
        polls = self._running.copy()
        for poll in polls:
            poll.abandon()
        for poll in polls:
            if poll.answered:
                join_thread(poll.thread, ABANDONED_POLL_TIMEOUT)

    def forget(self, queue: str) -> None:
        """Abandon the poll of a queue that was deleted."""
        if (poll := self._latest.pop(queue, None)) is not None:
            poll.abandon()

    def wait_for_abandoned(self, queues: Collection[str]) -> None:
        """Wait briefly for abandoned polls, which may have received a message just requeued."""
        for poll in self._running.copy():
            if poll.abandoned and not poll.awaited and poll.queue in queues and poll.thread.ident:
                poll.awaited = True  # wait only once: the poll also puts back later messages
                join_thread(poll.thread, ABANDONED_POLL_TIMEOUT)
