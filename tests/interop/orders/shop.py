"""The shared definition of an order service that is implemented once per client library.

An order is placed with a publisher confirm. A failed order is retried after a delay, through a
queue with a TTL, and is parked after the third attempt. Prices are requested by RPC.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

__all__ = ["EXCHANGE", "PARKED", "TRIES", "Handle", "NotTaken", "Order", "Shop", "queues", "tries"]

EXCHANGE = "shop"
PARKED = "orders.parked"
TRIES = 3
HALF_AN_HOUR = 1_800_000

Order = dict[str, Any]
Handle = Callable[[Order], object]


class NotTaken(Exception):
    """The broker did not take an order, or knew nowhere to put it."""


class Shop(Protocol):
    """The service as one client has it."""

    def __init__(self, url: str, retry_after: int = HALF_AN_HOUR) -> None:
        """`retry_after` is in milliseconds."""

    def declare(self) -> None:
        """Make the exchange and the queues."""

    def place(self, order: Order, *, region: str = "eu", priority: int = 0) -> None:
        """Return when the broker has the order. Raises NotTaken."""

    def work(self, handle: Handle) -> object:
        """Handle orders, one after the other, until the connection ends."""

    def price(self, order: Order) -> int:
        """Ask whoever answers."""

    def answer(self) -> object:
        """Answer what is asked, until the connection ends."""


def queues(retry_after: int) -> Mapping[str, Mapping[str, Any]]:
    """The queues with their arguments."""
    return {
        "orders": {
            "x-max-priority": 9,
            "x-max-length": 5,
            "x-overflow": "reject-publish",
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": "orders.retry",
        },
        "orders.retry": {
            "x-message-ttl": retry_after,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": "orders",
        },
        PARKED: {},
        "prices": {},
    }


def tries(headers: Mapping[str, Any] | None) -> int:
    """How often an order was tried, with this time."""
    deaths: Sequence[Any] = (headers or {}).get("x-death") or []
    return 1 + sum(each["count"] for each in deaths if each["reason"] == "rejected")
