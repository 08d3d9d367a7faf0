"""A connection within the process: the outbox of the model, and waiting for it to fill."""

from __future__ import annotations

import threading
from collections.abc import Callable
from math import inf
from typing import ClassVar, Self

from ..common.turns import in_turns
from ..errors import AMQPError, ConnectionForced
from ..model.access import UNRESTRICTED, Access
from ..model.connection import Connection, Event
from ..model.queues import Entry
from ..model.vhost import VHost

LOOK = 1.0
"""Seconds after which a wait begins anew: a signal handler that closes the connection just before
its own thread waits wakes nobody."""


class LocalConnection(Connection):
    """A connection to a broker in this process. Thread-safe; `with` closes it."""

    is_local: ClassVar[bool] = True

    def __init__(
        self,
        vhost: VHost,
        lock: threading.RLock,
        user: str = "guest",
        access: Access = UNRESTRICTED,
    ) -> None:
        super().__init__(vhost, user, access)
        self._arrived = threading.Condition(lock)
        self._waiting = 0
        self._watchers: list[Callable[[], None]] = []
        self.keeper: object = None
        """Whoever keeps time for the connection, and has to live as long as it does."""

    def drain(self, timeout: float | None = None) -> Entry | Event:
        """The next delivery or event, waiting for it up to `timeout` seconds (None: for ever).

        Seconds are real ones whatever the broker's clock; 0 does not wait. What arrives is handed
        to one caller only.

        Raises TimeoutError when nothing came, ConnectionForced when the connection is closed.
        """
        try:
            return self.outbox.popleft()
        except IndexError:
            self._assist()
        with self.vhost.guard:
            self._wait(timeout)
            return self.outbox.popleft()

    def wait(self, timeout: float | None = None) -> None:
        """As `drain`, but what came stays in the outbox."""
        self._assist()
        if not self.outbox:
            self._wait(timeout)

    def wait_until(self, condition: Callable[[], bool], seconds: float) -> None:
        """Wait so many seconds at most for a condition, which is asked whenever something comes.

        Raises ConnectionForced when it does not hold, and the connection is closed.
        """
        self._assist()
        if condition():
            return
        with self.vhost.guard:
            if not self._sleep(condition, seconds) and self.closed:
                raise ConnectionForced("the connection is closed")

    def watch(self, watcher: Callable[[], None]) -> None:
        """For an event loop: call back when something has come or it is closed, under the lock."""
        with self.vhost.guard:
            self._watchers.append(watcher)
            self.wakes = True

    def _wake_owner(self) -> None:
        if self._waiting:
            self._arrived.notify_all()
        for watcher in self._watchers:
            watcher()

    def _assist(self) -> None:
        """Writing the log is for whoever would wait for it."""
        journal = self.vhost.broker.journal
        if journal is not None:
            journal.committer.assist()

    def _wait(self, timeout: float | None) -> None:
        with self.vhost.guard:
            if self._sleep(self.outbox.__len__, inf if timeout is None else timeout):
                return
            if self.closed:
                raise ConnectionForced("the connection is closed")
            raise TimeoutError(f"nothing arrived within {timeout} seconds")

    def _sleep(self, condition: Callable[[], object], left: float) -> bool:
        """Under the lock: wait for a condition, or until it is closed; whether it holds."""
        self._waiting += 1
        self.wakes = True
        try:
            while not self._arrived.wait_for(lambda: condition() or self.closed, min(left, LOOK)):
                left -= LOOK
                if left <= 0:
                    return False
        finally:
            self._waiting -= 1
            self.wakes = bool(self._waiting or self._watchers)
        return not self.closed or bool(condition())

    def close(self, error: AMQPError | None = None) -> None:
        """Close the connection: channels end, exclusive queues go, whoever waits is woken."""
        super().close(error)
        if self.vhost.unsettled:
            self.finish(self.vhost.unsettled.go_on)
        with self._arrived:
            self._arrived.notify_all()

    def finish(self, go_on: Callable[[], bool]) -> None:
        """Call `go_on` until it says that nothing is left, in turns with other threads."""
        in_turns(self.vhost.guard, go_on)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
