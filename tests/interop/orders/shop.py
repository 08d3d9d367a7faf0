"""The shared definition of an order service that is implemented once per client library.

An order is placed with a publisher confirm. A failed order is retried after a delay, through a
queue with a TTL, and is parked after the third attempt. Prices are requested by RPC.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

__all__ = [
    "EXCHANGE",
    "PARKED",
    "TRIES",
    "Handle",
    "Order",
    "OrderRejected",
    "Shop",
    "queues",
    "tries",
]

EXCHANGE = "shop"
PARKED = "orders.parked"
TRIES = 3
HALF_AN_HOUR = 1_800_000

Order = dict[str, Any]
Handle = Callable[[Order], object]


class OrderRejected(Exception):
    """The broker nacked an order or could not route it."""


class Shop(Protocol):
    """The interface of each library's implementation."""

    def __init__(self, url: str, retry_after: int = HALF_AN_HOUR) -> None:
        """Configure the service. `retry_after` is in milliseconds."""

    def declare(self) -> None:
        """Declare the exchange and the queues."""

    def place(self, order: Order, *, region: str = "eu", priority: int = 0) -> None:
        """Publish an order and wait for the confirm. Raises OrderRejected."""

    def work(self, handle: Handle) -> object:
        """Handle orders one at a time until the connection closes."""

    def price(self, order: Order) -> int:
        """Request an order's price by RPC."""

    def answer(self) -> object:
        """Reply to price requests until the connection closes."""


def queues(retry_after: int) -> Mapping[str, Mapping[str, Any]]:
    """Return the arguments of each queue, by name."""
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
    """Return the number of attempts for an order, including the current one."""
    deaths: Sequence[Any] = (headers or {}).get("x-death") or []
    return 1 + sum(each["count"] for each in deaths if each["reason"] == "rejected")
