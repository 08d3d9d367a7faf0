"""Reports a link's state to MiniBroker: to its source, or to the target of a link from MQTT."""

from __future__ import annotations

from contextlib import suppress
from math import inf

from minibroker.wire.amqp.spec import BridgeStatus

from ..exceptions import MiniBrokerClientError
from ..transport.base import ClientChannel, ClientConnection, Listener
from .health import Health
from .link import BridgeLink

REPORT_INTERVAL = 10.0
"""Seconds between the reports of a busy link. The broker takes a long silence for a stall."""
MAX_ERROR_LENGTH = 1000


class StatusReporter:
    """Sends `bridge.status` on its own channel. It has no reply, which a backlog would delay."""

    def __init__(self, link: BridgeLink, queue: str) -> None:
        """`queue` is the source queue, or empty for reports to the target."""
        self._link, self._queue = link, queue
        self._channel: ClientChannel | None = None
        self._sent: tuple[str, str | None] | None = None
        self._sent_at = -inf

    def open(self, transport: ClientConnection) -> None:
        """Start reporting on a new connection."""
        self._channel, self._sent = transport.channel(Listener()), None

    def close(self) -> None:
        """Stop reporting, because the connection is about to close."""
        self._channel = None

    def update(self, health: Health, is_busy: bool, now: float) -> None:
        """Report the link's health if it has changed, or if a busy link's report is due."""
        is_stalled = health.state == "retrying" or (health.state == "running" and health.aside)
        status = "stalled" if is_stalled else health.state, health.last_error
        if status != self._sent or (is_busy and now >= self._sent_at + REPORT_INTERVAL):
            self._sent_at = now
            self.send(*status)

    def send(self, state: str, error: str | None) -> None:
        """Report a state. If the connection has failed, its next use raises the error."""
        if (channel := self._channel) is None:
            return
        self._sent = state, error
        texts = self._link.name, (error or "")[:MAX_ERROR_LENGTH]
        name, reason = (each.encode(errors="replace") for each in texts)
        socket = channel.socket_channel
        send = channel.call if socket is None else socket.send_nowait
        with suppress(MiniBrokerClientError, OSError):
            send(BridgeStatus(self._queue, state, name, reason, self._link.exchange))
