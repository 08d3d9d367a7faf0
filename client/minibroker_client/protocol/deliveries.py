"""Deliveries received over a socket. To save allocations, each is also its own message object.

Messages with the same exchange, routing key and properties share one `Route`, which decodes the
properties on first access.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from minibroker.errors import AMQPError as WireError
from minibroker.wire.properties import Properties

from ..exceptions import SyntaxInvalid

K = TypeVar("K")
V = TypeVar("V")
CACHE_SIZE = 1000
"""Maximum number of entries in a cache of delivery routes or publish prefixes."""


def cache_put(cache: dict[K, V], key: K, value: V) -> None:
    """Add an entry to a bounded cache, clearing the cache first if it is full."""
    if len(cache) >= CACHE_SIZE:
        cache.clear()
    cache[key] = value


@dataclass(slots=True, eq=False, repr=False)
class Route:
    """The exchange, routing key and encoded properties shared by one or more messages."""

    exchange: str
    routing_key: str
    _encoded: bytes
    _decode: Callable[[bytes], Properties]
    _properties: Properties | None = None

    @property
    def properties(self) -> Properties:
        """The properties, decoded on first access. Raises `SyntaxInvalid` if they are malformed."""
        if self._properties is None:
            try:
                self._properties = self._decode(self._encoded)
            except WireError as error:
                raise SyntaxInvalid(error.reply_text) from error
        return self._properties


@dataclass(slots=True, eq=False)
class Subscription:
    """A consumer started by this client."""

    tag: str
    callback: Callable[[SocketDelivery], None]
    no_ack: bool = False
    has_offset: bool = False
    """Whether the consumer was started with an explicit stream offset."""


@dataclass(slots=True, eq=False, repr=False)
class SocketDelivery:
    """A delivery that is also its own `PublishedMessage`. See `transport.base.Delivery`."""

    tag: int
    redelivered: bool
    route: Route
    body: bytes
    consumer: Subscription | None = None

    @property
    def message(self) -> SocketDelivery:
        """The published message, which is this same object."""
        return self

    @property
    def exchange(self) -> str:
        """The exchange that the message was published to."""
        return self.route.exchange

    @property
    def routing_key(self) -> str:
        """The routing key that the message was published with."""
        return self.route.routing_key

    @property
    def properties(self) -> Properties:
        """The message properties."""
        return self.route.properties


class Inbox(deque["SocketDelivery | Callable[[], None]"]):
    """Deliveries and events (as callables) that await dispatch, in arrival order."""

    __slots__ = ()

    def take(self, consumers: Collection[Subscription]) -> list[SocketDelivery]:
        """Remove and return the deliveries of the given consumers, in order."""
        if not consumers:
            return []
        taken: list[SocketDelivery] = []
        kept: list[SocketDelivery | Callable[[], None]] = []
        for item in self._pop_all():
            if isinstance(item, SocketDelivery) and item.consumer in consumers:
                taken.append(item)
            else:
                kept.append(item)
        self.extend(kept)
        return taken

    def _pop_all(self) -> list[SocketDelivery | Callable[[], None]]:
        """Remove and return all items.

        Popping from the end keeps the order for a concurrent drain.
        """
        items: list[SocketDelivery | Callable[[], None]] = []
        with suppress(IndexError):
            items.extend(iter(self.pop, None))
        return items[::-1]

    def end(self) -> None:
        """Drop all but auto-ack deliveries on close: the broker will not resend auto-ack ones."""
        kept = [
            item
            for item in self._pop_all()
            if isinstance(item, SocketDelivery)
            and item.consumer is not None
            and item.consumer.no_ack
        ]
        self.extend(kept)
