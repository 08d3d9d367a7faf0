"""The driver interface for the queues, bindings and broadcasts of Kombu programs."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol, runtime_checkable

from minibroker.model.message import Message

from ...remote.driver import DriverError
from .bindings import KombuBinding

PEERS_UNAVAILABLE = "messages to or from Kombu programs may be lost: {}"
UNREAD_BACKLOG = (
    "queue {!r} has messages from a Kombu program, which this consumer cannot read: set the "
    'transport option envelope="kombu"'
)


class PeersUnavailable(DriverError):
    """The backend has rejected a request for Kombu's data, but the connection is intact."""


class KombuPeers:
    """A driver's view of Kombu programs. This base sees none.

    The methods may be called while another thread is in `lease`.
    """

    uses_envelope = False
    """Whether the driver stores its messages where Kombu does."""
    has_predefined_queues = False
    """Whether the option `predefined_queues` makes `has_queue` true for its queues."""
    has_implicit_queues = False
    """Whether Kombu stores nothing for an empty queue, so that any name may have a consumer."""
    filters_broadcasts = False
    """Whether Kombu uses the routing key of a fanout binding as a glob pattern."""

    def has_unread_backlog(self, queue: str) -> bool:
        """Return whether Kombu has messages for a queue that only the envelope can reach."""
        return False

    def has_queue(self, queue: str) -> bool:
        """Return whether a queue exists in the backend, although it has no topology entry."""
        return False

    def create_queue(self, queue: str) -> bool:
        """Create a missing queue if a Kombu publisher would, and return whether it exists now."""
        return False

    def bindings(self, exchange: str) -> list[KombuBinding]:
        """Read Kombu's binding table for an exchange."""
        return []

    def set_binding(self, row: KombuBinding, exists: bool) -> None:
        """Add a row to Kombu's binding table, or remove it."""

    def broadcast(self, message: Message, envelope: str) -> None:
        """Send a message of a fanout exchange to Kombu's subscribers, which do not read queues."""

    def receive_broadcasts(self, exchanges: Collection[str]) -> list[str | bytes]:
        """Subscribe to exactly these exchanges, and return the new envelopes without blocking."""
        return []


@runtime_checkable
class SupportsPeers(Protocol):
    """Optional interface for drivers of a backend that Kombu programs can also use."""

    @property
    def peers(self) -> KombuPeers | None:
        """The driver's view of Kombu programs, or `None` to ignore them."""
        ...
