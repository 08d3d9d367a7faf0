"""Flow control: blocks publishers during a memory or disk alarm, or while the log catches up.

Source: RabbitMQ documentation, "Memory and Disk Alarms" and "Blocked Connection Notifications".
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING

from ..common.interrupts import interruptible
from ..errors import PublisherBlocked, PublisherRefused

if TYPE_CHECKING:
    from threading import Condition

    from .connection import Connection

MEMORY = "memory"
DISK = "disk"
LOG_BEHIND = "log"
"""The reason used when disk writes lag behind publishers. Connections are not notified of it."""
MEMORY_WATERMARK = "memory watermark"
DISK_WATERMARK = "free disk space watermark"
"""The reasons for the limits that an operator sets at run time."""
ANNOUNCED = {MEMORY: MEMORY, MEMORY_WATERMARK: MEMORY, DISK: DISK, DISK_WATERMARK: DISK}
"""The reasons of which connections are notified, each with the resource that is reported."""
QUIET_PERIOD = 2500
"""Milliseconds after `connection.unblocked` during which no `connection.blocked` is sent. Near a
limit the state would otherwise flip with every message. RabbitMQ checks its memory at the same
interval (`vm_memory_monitor`).
"""
MAX_WAIT_SECONDS = 4_000_000
"""Longer timeouts, in seconds, count as infinite: on Windows a lock cannot wait much longer."""
ADMITTED = -math.inf
"""The publish timeout of a message that was accepted before publishers were blocked. Such a publish
does not wait, because its own reserved bytes may be the cause of the alarm.
"""


class FlowControl:
    """A broker's flow control state, which every publish checks. Not thread-safe.

    `blocked` is true while publishing is not allowed. `should_wait` is true if the cause is
    temporary, so that publishers wait; otherwise they fail immediately. `blocks_all` is true if
    they must wait even with a message that is not stored.
    """

    def __init__(
        self,
        on_change: Callable[[str | None], None] = lambda _: None,
        on_error: Callable[[str, Exception], None] = lambda _what, _error: None,
        unblocked: Condition | None = None,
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
        self.blocked = self.should_wait = self.blocks_all = False
        self.watermarks: dict[str, int] = {}
        """The limits that an operator has set at run time, in bytes, by reason."""
        self.explain_space: Callable[[Connection | None], list[str]] = lambda _: []
        """Says what fills a full data directory, as far as a connection may know that."""
        self.on_wait: Callable[[], None] = lambda: None
        """Notifies a test broker that a publisher has to wait."""
        self._stored_only: set[str] = set()
        self._permanent: set[str] = set()
        """The reasons that will not clear by themselves."""
        self._reasons: dict[str, Callable[[], str]] = {}
        self._callbacks: dict[Callable[[], None], None] = {}
        self._on_change = on_change
        self._on_error = on_error
        self._unblocked = unblocked
        self.timeout = timeout
        self._make_room = make_room

    def block(
        self,
        reason: str,
        detail: Callable[[], str],
        *,
        permanent: bool = False,
        stored_only: bool = False,
    ) -> None:
        """Block publishers for `reason`; `detail` returns a description for error messages.

        A `permanent` reason will not clear by itself, so publishers fail instead of waiting. A
        `stored_only` reason does not apply to messages that stay in memory.
        """
        before = self.blocked_reason
        self._reasons[reason] = detail
        (self._permanent.add if permanent else self._permanent.discard)(reason)
        (self._stored_only.add if stored_only else self._stored_only.discard)(reason)
        self._update()
        if self.blocked_reason != before:
            self._on_change(self.blocked_reason)
        if permanent:
            self.interrupt()

    def unblock(self, reason: str) -> None:
        """Clear one reason for blocking. A reason that is not set is ignored."""
        if reason not in self._reasons:
            return
        before = self.blocked_reason
        del self._reasons[reason]
        self._permanent.discard(reason)
        self._stored_only.discard(reason)
        self._update()
        if self.blocked_reason != before:
            self._on_change(self.blocked_reason)
        if not self.blocks_all:
            self.interrupt()

    def _update(self) -> None:
        self.blocked = bool(self._reasons)
        self.should_wait = self.blocked and not self._permanent
        self.blocks_all = self.should_wait and self.applies_to_all

    @property
    def applies_to_all(self) -> bool:
        """Whether any reason also applies to messages that stay in memory."""
        return len(self._reasons) > len(self._stored_only)

    @property
    def is_disk_full(self) -> bool:
        """Whether messages that must be stored have to wait for the disk."""
        return self.should_wait and bool(self._stored_only)

    def _run_callbacks(self) -> None:
        callbacks, self._callbacks = self._callbacks, {}
        for each in callbacks:
            try:
                each()
            except Exception as error:  # noqa: BLE001 -- reported below
                self._on_error("resuming a blocked publisher", error)

    @interruptible
    def wait(
        self,
        timeout: float | None,
        is_cancelled: Callable[[], bool],
        client: Connection | None = None,
    ) -> None:
        """Block until publishing may resume or `is_cancelled`, which is checked first, is true.

        Raises:
            PublisherBlocked: `timeout` seconds elapsed first.
            PublisherRefused: Publishers are blocked for a permanent reason.
        """
        if self._unblocked is None or (timeout == ADMITTED and self.should_wait):
            return
        self.on_wait()
        self._make_room()
        seconds = self.timeout if timeout is None else timeout
        if seconds is not None and seconds > MAX_WAIT_SECONDS:
            seconds = None
        if not self._unblocked.wait_for(lambda: is_cancelled() or not self.should_wait, seconds):
            waited = seconds and round(seconds, 3)
            raise PublisherBlocked(
                f"{self.detail_for(client)}; publishing was still blocked after {waited} seconds"
            )
        if self.blocked and not self.should_wait and not is_cancelled():
            raise PublisherRefused(self.detail_for(client))

    def interrupt(self) -> None:
        """Make the waiting publishers recheck their conditions."""
        if self._unblocked is not None:
            self._unblocked.notify_all()
        if not self.blocks_all:  # a job's message may fit into a full directory by now
            self._run_callbacks()

    def call_when_unblocked(self, callback: Callable[[], None]) -> None:
        """Call `callback` once when the wait may be over, for callers that cannot block."""
        self.on_wait()
        self._callbacks[callback] = None

    def remove_callback(self, callback: Callable[[], None]) -> None:
        """Remove a callback registered with `call_when_unblocked`."""
        self._callbacks.pop(callback, None)

    @property
    def blocked_reason(self) -> str | None:
        """RabbitMQ's reason text for `connection.blocked`, or None if there is no alarm."""
        resources = {name: None for reason, name in ANNOUNCED.items() if reason in self._reasons}
        return f"low on {' & '.join(resources)}" if resources else None

    @property
    def detail(self) -> str:
        """A full description of why publishers are blocked."""
        return self.detail_for(None)

    def detail_for(self, client: Connection | None) -> str:
        """Return `detail` without the queues that a client may not access."""
        reasons = [detail() for detail in self._reasons.values()]
        details = "; ".join(reasons + self.explain_space(client))
        return f"{self.blocked_reason}: {details}" if self.blocked_reason else details
