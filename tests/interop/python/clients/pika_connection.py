"""pika's thread-safe `Connection` (since 1.5), which runs callbacks in its own threads."""

from __future__ import annotations

import threading
from concurrent.futures import Future
from typing import Any

from ....support.installed import require_module
from .base import TIMEOUT, Channel, Connection, Returned
from .pika_blocking import BlockingChannel, call

__all__ = ["connect"]

pika = require_module("pika")


def connect(url: str) -> Connection:
    """Open a connection. Raises ConnectionLost."""
    return _Connection(url)


class _Connection(Connection):
    def __init__(self, url: str) -> None:
        self.changed = threading.Event()
        self.inner = call(
            pika.Connection,
            pika.URLParameters(url),
            on_close_callback=lambda _connection, _reason: self.changed.set(),
        )

    def open_channel(self) -> Channel:
        return _Channel(self, call(self.inner.channel))

    def pump(self, timeout: float) -> None:
        self.changed.wait(timeout)
        self.changed.clear()
        if self.inner.is_closed:
            call(self.inner.channel)  # raises the close reason

    def close(self) -> None:
        call(self.inner.close)


class _Channel(BlockingChannel):
    connection: _Connection
    unsupported = BlockingChannel.unsupported | {"transactions"}

    def __init__(self, connection: _Connection, inner: Any) -> None:
        self._confirms: dict[int, Future[bool]] | None = None
        super().__init__(connection, inner)

    def on_change(self) -> None:
        self.connection.changed.set()

    def confirm(self) -> None:
        self._confirms = {}
        call(self.inner.confirm_delivery, self._confirmed)

    def _confirmed(self, frame: Any) -> None:
        assert self._confirms is not None
        tag, accepted = frame.method.delivery_tag, isinstance(frame.method, pika.spec.Basic.Ack)
        for each in [each for each in self._confirms if each <= tag and frame.method.multiple]:
            self._confirms.pop(each).set_result(accepted)
        if tag in self._confirms:
            self._confirms.pop(tag).set_result(accepted)
        self.on_change()

    def publish(
        self,
        exchange: str,
        key: str,
        body: bytes,
        properties: dict[str, Any] | None = None,
        *,
        mandatory: bool = False,
    ) -> Returned | None:
        sent = pika.BasicProperties(**(properties or {}))
        if self._confirms is None:
            call(self.inner.basic_publish, exchange, key, body, sent, mandatory)
            return None
        done: Future[bool] = Future()
        confirms = self._confirms
        call(
            self.inner.basic_publish,
            exchange,
            key,
            body,
            sent,
            mandatory,
            on_publish=lambda tag: confirms.update({tag: done}),
        )
        self.connection.pump_until(lambda: done.done() or self.inner.is_closed, "a confirm")
        if not done.done():
            call(self.inner.basic_qos)  # raises the close reason
        assert done.result(TIMEOUT)
        return self.returns.popleft() if self.returns else None
