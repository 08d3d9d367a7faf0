"""A client for transport tests: one connection with one channel."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from minibroker_client.transport.base import (
    Address,
    Connection,
    Delivery,
    Listener,
    Returned,
    Transport,
    TransportChannel,
)

from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["QUIET_PERIOD", "TransportClient"]

QUIET_PERIOD = 0.02
"""Seconds to wait for an unexpected further delivery over a socket."""


class TransportClient:
    """A connection with one channel that records deliveries, returns and cancellations."""

    def __init__(self, transport: Transport, address: Address) -> None:
        self.transport = transport
        self.connection: Connection = transport.connect(address)
        self.returned: list[Returned] = []
        self.cancelled: list[str] = []
        self.deliveries: list[Delivery] = []
        self.channel: TransportChannel = self.connection.channel(
            Listener(self.returned.append, self.cancelled.append)
        )

    def publish(self, queue: str, body: bytes = b"hello", **values: Any) -> int:
        record = self.channel.properties(values)
        return self.channel.publish("", queue, body, record, mandatory=True)

    def drain_until(self, is_done: Callable[[], object]) -> None:
        while not is_done():
            self.connection.drain(TIMEOUT)

    def received_exactly(self, *bodies: bytes) -> bool:
        """Wait for `len(bodies)` deliveries, and return whether exactly these bodies arrived."""
        self.drain_until(lambda: len(self.deliveries) >= len(bodies))
        with suppress(TimeoutError):
            self.connection.drain(QUIET_PERIOD if self.transport.capabilities.heartbeats else 0)
        return tuple(delivery.message.body for delivery in self.deliveries) == bodies
