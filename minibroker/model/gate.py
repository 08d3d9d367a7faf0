"""Flow control: blocks publishers during a memory or disk alarm, or while the log catches up.

Source: RabbitMQ documentation, "Memory and Disk Alarms" and "Blocked Connection Notifications".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ..errors import PublisherBlocked, PublisherRefused

if TYPE_CHECKING:
    from threading import Condition

MEMORY = "memory"
DISK = "disk"
BEHIND = "log"
"""The reason used when disk writes lag behind publishers. Connections are not notified of it."""
ANNOUNCED = (MEMORY, DISK)
QUIET = 2500
"""Milliseconds after `connection.unblocked` during which no `connection.blocked` is sent. Near a
limit the state would otherwise flip with every message. RabbitMQ checks its memory at the same
interval (`vm_memory_monitor`).
"""
FOR_EVER = 4_000_000
"""Longer timeouts, in seconds, count as infinite: on Windows a lock cannot wait much longer."""


class Gate:
    """A broker's flow control state, which every publish checks. Not thread-safe.

    `blocked` is true while publishing is not allowed. `should_wait` is true if the cause is
    temporary, so that publishers wait; otherwise they fail immediately.
    """

    def __init__(
        self,
        changed: Callable[[str | None], None] = lambda _: None,
        failed: Callable[[str, Exception], None] = lambda _what, _error: None,
        waiting: Condition | None = None,
        timeout: float | None = None,
        make_room: Callable[[], None] = lambda: None,
    ) -> None:
        """Create the flow control state, initially unblocked.

        Args:
            on_change: Called with the new `blocked_reason` when it changes.
            on_error: Called with a description and the exception if a `call_when_unblocked`
                callback raises.
            unblocked: The condition variable that publishers wait on. If None, no thread waits.
            timeout: The default time to wait, in seconds. None waits indefinitely.
            make_room: Called before a thread waits, because that thread may be the one that can
                clear the block.
        """
        self.on = self.holds = False
        self._lasting: set[str] = set()
        """The reasons that will not clear by themselves."""
        self._reasons: dict[str, Callable[[], str]] = {}
        self._callbacks: dict[Callable[[], None], None] = {}
        self._changed = changed
        self._failed = failed
        self._waiting = waiting
        self._timeout = timeout
        self._make_room = make_room

    def shut(self, reason: str, detail: Callable[[], str], *, lasting: bool = False) -> None:
        """Block publishers for `reason`; `detail` returns a description for error messages.

        A `permanent` reason will not clear by itself, so publishers fail instead of waiting.
        """
        before = self.words
        self._reasons[reason] = detail
        (self._lasting.add if lasting else self._lasting.discard)(reason)
        self.on, self.holds = True, not self._lasting
        if self.words != before:
            self._changed(self.words)
        if lasting:
            self._release()

    def open(self, reason: str) -> None:
        """Clear one reason for blocking. A reason that is not set is ignored."""
        if self._reasons.pop(reason, None) is None:
            return
        self._lasting.discard(reason)
        self.on = bool(self._reasons)
        self.holds = self.on and not self._lasting
        if reason in ANNOUNCED:
            self._changed(self.words)
        if not self.on:
            self._release()

    def _release(self) -> None:
        self.interrupt()
        callbacks, self._callbacks = self._callbacks, {}
        for each in callbacks:
            try:
                each()
            except Exception as error:  # noqa: BLE001 -- reported below
                self._failed("resuming a blocked publisher", error)

    def wait(self, timeout: float | None, ended: Callable[[], bool]) -> None:
        """Block until publishing may resume or `is_cancelled` returns true.

        Raises:
            PublisherBlocked: `timeout` seconds elapsed first.
            PublisherRefused: Publishers are blocked for a permanent reason.
        """
        if self._waiting is None:
            return
        self._make_room()
        seconds = self._timeout if timeout is None else timeout
        if seconds is not None and seconds > FOR_EVER:
            seconds = None
        if not self._waiting.wait_for(lambda: not self.holds or ended(), seconds):
            raise PublisherBlocked(
                f"{self.detail}; publishing was still blocked after {seconds} seconds"
            )
        if self.on and not self.holds and not ended():
            raise PublisherRefused(self.detail)

    def interrupt(self) -> None:
        """Wake the waiting threads so that they recheck their conditions."""
        if self._waiting is not None:
            self._waiting.notify_all()

    def when_open(self, callback: Callable[[], None]) -> None:
        """Call `callback` once when the wait ends, for callers that cannot block a thread."""
        self._callbacks[callback] = None

    def forget(self, callback: Callable[[], None]) -> None:
        """Remove a callback registered with `call_when_unblocked`."""
        self._callbacks.pop(callback, None)

    @property
    def words(self) -> str | None:
        """RabbitMQ's reason text for `connection.blocked`, or None if there is no alarm."""
        short = [reason for reason in ANNOUNCED if reason in self._reasons]
        return f"low on {' & '.join(short)}" if short else None

    @property
    def detail(self) -> str:
        """A full description of why publishers are blocked."""
        said = "; ".join(detail() for detail in self._reasons.values())
        return f"{self.words}: {said}" if self.words else said

    def _check(self) -> None:
        assert self.on == bool(self._reasons), "blocked flag does not match the reasons"
        assert self.holds == (self.on and not self._lasting), "wait flag is inconsistent"
        assert self._lasting <= self._reasons.keys(), "a permanent reason is not set"
