"""Heartbeat timers for one connection.

A heartbeat is sent when nothing was written for half an interval. A client that sends nothing for
two intervals is disconnected. Any traffic counts (9). Source: RabbitMQ's `rabbit_heartbeat`.
"""

from __future__ import annotations

from collections.abc import Callable

from ..model.timers import Timers

MAX_SILENT_INTERVALS = 2
"""Number of intervals without input after which a client is considered dead."""


class Heartbeats:
    """Sends heartbeats and detects a silent client.

    Use it under the broker's lock, except for setting `sent` and `received`.
    """

    def __init__(
        self, timers: Timers, send: Callable[[], None], on_timeout: Callable[[], None]
    ) -> None:
        self.received = False
        """Whether any bytes arrived since the last check. Set by the reading code."""
        self.sent = False
        """Whether more than a heartbeat was sent since the last check. Set by the writing code."""
        self.paused = False
        """Whether the timeout is suspended because the server has stopped reading from
        the client.
        """
        self.interval = 0
        """The negotiated interval in seconds; 0 disables heartbeats."""
        self._send = send
        self._on_timeout = on_timeout
        self._sending = timers.new(self._check_sent)
        self._receiving = timers.new(self._check_received)
        self._half_interval = 0
        """Milliseconds between checks of the output; 0 if the server sends no heartbeats."""
        self._input_interval = 0
        self._silent_intervals = 0

    def start(self, now: int, interval: int, sending: int | None = None) -> None:
        """Start both timers. `now` is in milliseconds, `interval` in seconds; 0 disables them.

        `sending` replaces `interval` for the server's own heartbeats.
        """
        self.interval = interval
        self._half_interval = 500 * (interval if sending is None else sending)
        if self._half_interval:
            self._sending.set(now + self._half_interval)
        self._watch_input(now, interval * 1000)

    def start_keep_alive(self, now: int, interval: int) -> None:
        """Monitor input only, with MQTT's timeout of one and a half intervals."""
        self.interval = interval
        self._watch_input(now, interval * 750)

    def _watch_input(self, now: int, milliseconds: int) -> None:
        self._input_interval = milliseconds
        if milliseconds:
            self._receiving.set(now + milliseconds)

    def stop(self) -> None:
        """Cancel both timers."""
        self._sending.clear()
        self._receiving.clear()

    def _check_sent(self, now: int) -> None:
        if not self.sent:
            self._send()
        self.sent = False
        self._sending.set(now + self._half_interval)

    def _check_received(self, now: int) -> None:
        self._silent_intervals = 0 if self.received or self.paused else self._silent_intervals + 1
        self.received = False
        if self._silent_intervals >= MAX_SILENT_INTERVALS:
            self._on_timeout()
        else:
            self._receiving.set(now + self._input_interval)
