"""The window for `confirm_window`, which all threads share and which no `with` block ends.

A failure is reported by a later call, or in the log if there is none.
"""

from __future__ import annotations

import threading
from copy import copy
from math import inf
from typing import Any

from minibroker.common.real_time import monotonic

from ..exceptions import FailedMessage, MiniBrokerClientError
from . import closing
from .channel_lifecycle import BlockingChannelLifecycle
from .confirms import Confirms
from .window import Outgoing, Window

IDLE_TIME = 1.0
"""Seconds after the latest publish at which the background thread collects the confirms."""
_awaiting_confirms: set[SharedWindow] = set()
"""Keeps unclosed connections alive: closing a socket with unread confirms discards its output."""


class _PublishingThread(threading.local):
    """A thread's view of a channel that it may share with other threads."""

    reports: int | None = None
    """The channel's count of reported errors when this thread began to publish. `None` if the
    thread has not published since its last wait.
    """


class SharedWindow(Window):
    """The unconfirmed messages of a channel with `confirm_window`."""

    _is_constructed = False
    """Stays false for `__del__` if a signal handler raises in the constructor."""

    def __init__(self, channel: BlockingChannelLifecycle, confirms: Confirms, size: int) -> None:
        super().__init__(channel, confirms, size)
        self.owner = None
        self.is_held = False
        self._last_publish = 0.0
        self._reports = 0
        self._last_reported: MiniBrokerClientError | None = None
        self._thread = _PublishingThread()
        self._is_constructed = True
        closing.finish_at_exit(self)

    def send(
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool = False,
        timeout: float | None = None,
    ) -> None:  # fmt: skip
        """Publish a message like `Window.send`, but not while the connection is closing."""
        session = self._channel.session
        if session.is_closing and session.closing.acquire(timeout=closing.CONFIRM_TIMEOUT):
            session.closing.release()
        if self._thread.reports is None:
            self._thread.reports = self._reports
        self._last_publish = monotonic()
        try:
            Window.send(self, exchange, routing_key, body, record, mandatory, timeout)
        finally:
            if not self.is_held:
                self._hold()

    def _catch_up(self, unsent: Outgoing, timeout: float | None) -> None:
        """Raise instead of publishing if earlier messages were lost with their channel."""
        self._collect()
        if any(each.state == "unknown" for _, each in self._failures):
            self._raise_failures(unsent)
        self._resend(timeout)

    def _make_room(self, latest: Outgoing, timeout: float | None) -> None:
        """Also raise any failures, if the broker has fallen behind by a whole window."""
        is_behind = self._raw.unconfirmed >= self._size
        super()._make_room(latest, timeout)
        if is_behind:
            self._raise_failures()

    # -- Reporting to several threads

    def wait_for_confirms(self, outstanding: int, timeout: float | None) -> None:
        """Wait, and also raise if another thread has received an error since this one began."""
        super().wait_for_confirms(outstanding, timeout)
        reports, current = self._thread.reports, self._reports
        if reports is None:
            return
        self._thread.reports = current if outstanding else None
        if reports != current and self._last_reported is not None:
            error = copy(self._last_reported)
            error.failed_messages, error._is_final = (), True
            error._earlier = (
                " (another thread has received the failed_messages, which may include this "
                "thread's. Use Producer.batch to keep their errors apart)"
            )
            raise error

    def take_lost(self) -> list[FailedMessage]:
        """Remove and return the messages that were lost to the error which a publish has raised."""
        self._collect()
        if not any(each.state == "unknown" for _, each in self._failures):
            return []
        error = self._take_error()
        return [] if error is None else list(error.failed_messages)

    def _take_error(self, unsent: Outgoing | None = None) -> MiniBrokerClientError | None:
        with self._lock:
            if (error := super()._take_error(unsent)) is not None:
                self._reports, self._last_reported = self._reports + 1, copy(error)
                if self._thread.reports is not None:
                    self._thread.reports = self._reports if self else None
        return error

    # -- Connections that are not closed

    def _hold(self) -> None:
        """Make closing and the exit check the window, even if the channel is unreferenced."""
        self.is_held = True
        self._channel.session.windows[self] = None
        if self._raw.socket_channel is not None:
            from ..network.background import background  # noqa: PLC0415 -- only for sockets

            _awaiting_confirms.add(self)
            background.add(self)

    def _release(self) -> None:
        self.is_held = False
        _awaiting_confirms.discard(self)
        self._channel.session.windows.pop(self, None)
        if self:  # another thread has just published
            self._hold()

    def _give_up(self, error: MiniBrokerClientError | None) -> MiniBrokerClientError | None:
        error = super()._give_up(error)
        self._thread.reports = None
        self._release()
        return error

    def stop_other_threads(self) -> None:
        """Make other threads' publishes wait from now on, so that the exit's wait can end."""
        self._channel.session.lock_for_closing().acquire(blocking=False)

    def __del__(self) -> None:
        if self._is_constructed and self:
            self._collect()
            if (error := self._give_up(None)) is not None:
                closing.log_unreported("a connection was not closed", error)

    # -- `PolledConnection`

    def poll(self, now: float) -> bool:
        """Drop the confirmed messages of an idle publisher, so that its connection can be freed."""
        socket = self._raw.socket_channel
        if self.is_held and socket is not None and now >= self._last_publish + IDLE_TIME:
            has_returns = socket.read_confirms(dispatch=False)
            self._collect()
            if not (self or has_returns):
                self._release()
            elif not (self._sent or has_returns):
                _awaiting_confirms.discard(self)
        return False

    def next_poll_time(self) -> float:
        """Return infinity, because the polls for heartbeats and new connections are enough."""
        return inf

    def flush_at_exit(self) -> None:
        """Wait for the confirms at the exit of a `multiprocessing` child."""
        closing.finish_unclosed()

    def forked(self) -> None:
        """Do nothing, because `_forget` covers every transport."""
