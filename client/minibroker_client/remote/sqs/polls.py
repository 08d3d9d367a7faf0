"""Long polls of SQS whose caller can be interrupted.

A poll cannot be broken off: SQS answers it within 20 seconds, and leases what it answers. So each
is made in a thread of its own, and what comes for nobody is given back.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue

from ..driver import Leased

PATIENCE = 1.0
"""Seconds that are waited for polls to answer with what was given back."""


class Poll:
    """One poll. Its caller gets the answer, or None when it is interrupted."""

    def __init__(self) -> None:
        self.answers: SimpleQueue[list[Leased] | BaseException | None] = SimpleQueue()
        self.left = False
        """Whether nobody waits for the answer."""
        self.awaited = False
        """Whether its end was waited for."""
        self.over = threading.Event()


class Polls:
    """The long polls of one connection. Thread-safe, also for a signal handler."""

    def __init__(self, give_back: Callable[[list[Leased]], object]) -> None:
        """`give_back` gets what came for nobody."""
        self._give_back = give_back
        self._lock = threading.RLock()
        self._polls: list[Poll] = []

    def ask(self, receive: Callable[[], list[Leased]]) -> list[Leased]:
        """Make a poll, and wait for its answer; nothing when it is interrupted."""
        poll = Poll()
        self._polls.append(poll)
        thread = threading.Thread(
            target=self._run, args=(poll, receive), name="minibroker-sqs", daemon=True
        )
        thread.start()
        answer = None
        try:
            answer = poll.answers.get()
        finally:
            if answer is None:
                self._leave(poll)
        if isinstance(answer, BaseException):
            raise answer
        return answer or []

    def _run(self, poll: Poll, receive: Callable[[], list[Leased]]) -> None:
        answer: list[Leased] | BaseException
        try:
            answer = receive()
        except BaseException as error:  # noqa: BLE001 -- raised by who waits
            answer = error
        with self._lock:
            poll.answers.put(answer)
            left = poll.left
        if left:
            self._return(poll)
        self._polls.remove(poll)
        poll.over.set()

    def _leave(self, poll: Poll) -> None:
        with self._lock:
            poll.left = True
        self._return(poll)

    def _return(self, poll: Poll) -> None:
        """Give back what a poll brought that nobody waits for."""
        with suppress(Empty):
            while True:
                answer = poll.answers.get_nowait()
                if isinstance(answer, list) and answer:
                    self._give_back(answer)

    def interrupt(self) -> None:
        """Let all callers that wait return, with nothing."""
        for poll in list(self._polls):
            poll.answers.put(None)

    def settle(self) -> None:
        """After giving something back: wait until no abandoned poll holds it."""
        for poll in list(self._polls):
            if poll.left and not poll.awaited:
                poll.awaited = True  # once: what it brings later it gives back as well
                poll.over.wait(PATIENCE)
