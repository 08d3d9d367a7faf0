"""The interface that the contract tests require of a client library, in AMQP terms.

Each library has an adapter module in this folder that uses the library's public API.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic
from typing import Any

__all__ = [
    "TIMEOUT",
    "Channel",
    "ChannelClosed",
    "Connection",
    "ConnectionLost",
    "Declared",
    "Received",
    "Returned",
]

# Seconds before a wait fails.
TIMEOUT = 20


class ChannelClosed(Exception):
    """The server closed the channel: its reply code and text."""

    def __init__(self, code: int, text: str = "") -> None:
        super().__init__(code, text)
        self.code, self.text = code, text


class ConnectionLost(Exception):
    """The connection closed. `code` is 0 if the server sent no reply code."""

    def __init__(self, code: int = 0, text: str = "") -> None:
        super().__init__(code, text)
        self.code, self.text = code, text


@dataclass(slots=True, eq=False)
class Received:
    """A delivered message.

    `properties` uses AMQP names and omits unset properties. The timestamp is a number.
    """

    body: bytes
    exchange: str
    key: str
    redelivered: bool
    tag: int
    properties: dict[str, Any] = field(default_factory=dict)

    @property
    def headers(self) -> dict[str, Any]:
        return self.properties.get("headers") or {}


@dataclass(slots=True, eq=False)
class Returned:
    """A mandatory message that the server returned."""

    code: int
    exchange: str
    key: str
    body: bytes | None


@dataclass(slots=True, eq=False)
class Declared:
    """A queue's name, ready message count and consumer count."""

    name: str
    messages: int
    consumers: int


class Channel(ABC):
    """A channel that buffers deliveries and cancellations until the test reads them."""

    # Features of the contract that the library does not have.
    unsupported: frozenset[str] = frozenset()

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.inbox: deque[Received] = deque()
        self.returns: deque[Returned] = deque()
        self.cancelled: deque[str] = deque()

    def receive(self) -> Received:
        """Wait for the next delivery to any of the channel's consumers and return it."""
        self.connection.pump_until(lambda: bool(self.inbox), "a delivery")
        return self.inbox.popleft()

    def wait_cancelled(self) -> str:
        """Wait until the server cancels a consumer, and return its tag."""
        self.connection.pump_until(lambda: bool(self.cancelled), "consumer cancel notify")
        return self.cancelled.popleft()

    @abstractmethod
    def declare_exchange(self, name: str, kind: str, arguments: dict[str, Any] | None) -> None:
        """Declare an exchange that is neither durable nor auto-delete."""

    @abstractmethod
    def bind_exchange(self, destination: str, source: str, key: str) -> None:
        """Bind an exchange to another."""

    @abstractmethod
    def delete_exchange(self, name: str) -> None:
        """Delete an exchange."""

    @abstractmethod
    def declare_queue(
        self,
        name: str,
        *,
        durable: bool = False,
        exclusive: bool = False,
        arguments: dict[str, Any] | None = None,
    ) -> Declared:
        """Declare a queue. If the name is empty, the server generates one."""

    @abstractmethod
    def declare_passive(self, name: str) -> Declared:
        """Declare a queue passively."""

    @abstractmethod
    def bind_queue(
        self, queue: str, exchange: str, key: str, arguments: dict[str, Any] | None = None
    ) -> None:
        """Bind a queue to an exchange."""

    @abstractmethod
    def purge_queue(self, name: str) -> int:
        """Remove all ready messages and return their number."""

    @abstractmethod
    def delete_queue(self, name: str) -> int:
        """Delete a queue and return its ready message count."""

    @abstractmethod
    def confirm(self) -> None:
        """Enable publisher confirms."""

    @abstractmethod
    def publish(
        self,
        exchange: str,
        key: str,
        body: bytes,
        properties: dict[str, Any] | None = None,
        *,
        mandatory: bool = False,
    ) -> Returned | None:
        """Publish a message. In confirm mode, wait and return its `basic.return`, if any."""

    @abstractmethod
    def get(self, queue: str) -> Received | None:
        """Get one message, which requires an ack."""

    @abstractmethod
    def prefetch(self, count: int) -> None:
        """Set the prefetch count for new consumers."""

    @abstractmethod
    def consume(self, queue: str, *, no_ack: bool = False) -> str:
        """Start a consumer and return its tag."""

    @abstractmethod
    def cancel(self, consumer: str) -> None:
        """Cancel a consumer."""

    @abstractmethod
    def ack(self, tag: int, *, multiple: bool = False) -> None:
        """Acknowledge one delivery, or all up to it."""

    @abstractmethod
    def nack(self, tag: int, *, requeue: bool, multiple: bool = False) -> None:
        """Nack one delivery, or all up to it."""

    @abstractmethod
    def reject(self, tag: int, *, requeue: bool) -> None:
        """Reject a delivery."""

    @abstractmethod
    def tx_select(self) -> None:
        """Make the channel transactional."""

    @abstractmethod
    def tx_commit(self) -> None:
        """Commit the current transaction."""

    @abstractmethod
    def tx_rollback(self) -> None:
        """Roll back the current transaction."""

    @abstractmethod
    def close(self) -> None:
        """Close the channel."""


class Connection(ABC):
    """A client library's connection."""

    def channel(self, *, confirms: bool = True) -> Channel:
        """Open a channel. With `confirms`, each publish waits for its confirm."""
        channel = self.open_channel()
        if confirms:
            channel.confirm()
        return channel

    @abstractmethod
    def open_channel(self) -> Channel:
        """Open a channel."""

    @abstractmethod
    def pump(self, timeout: float) -> None:
        """Process I/O for at most `timeout` seconds. Raises ConnectionLost or ChannelClosed."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection, unless it is already closed or lost."""

    def pump_until(self, condition: Callable[[], bool], what: str) -> None:
        """Process I/O until the condition is true. Raises TimeoutError."""
        deadline = monotonic() + TIMEOUT
        while not condition():
            left = deadline - monotonic()
            if left <= 0:
                raise TimeoutError(f"timed out after {TIMEOUT} s while waiting for {what}")
            self.pump(left)

    def wait_lost(self) -> ConnectionLost:
        """Process I/O until the library detects the lost connection, and return the error."""
        try:
            self.pump_until(lambda: False, "the end of the connection")
        except ConnectionLost as lost:
            return lost
        raise AssertionError("unreachable")
