"""Messages as they come over a socket. One record per delivery: it is its own message, too.

What messages have in common, where they were published and their properties, is one `Route` for
many of them, decoded when somebody looks.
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
REMEMBERED = 1000
"""Routes of deliveries, or beginnings of publishes, that are remembered at one time."""


def remember(known: dict[K, V], key: K, value: V) -> None:
    """Keep what will probably be needed again; begin anew when there is too much of it."""
    if len(known) >= REMEMBERED:
        known.clear()
    known[key] = value


@dataclass(slots=True, eq=False, repr=False)
class Route:
    """Where messages were published, and their properties as they were encoded."""

    exchange: str
    routing_key: str
    _encoded: bytes
    _decode: Callable[[bytes], Properties]
    _properties: Properties | None = None

    @property
    def properties(self) -> Properties:
        """The properties. Raises SyntaxInvalid."""
        if self._properties is None:
            try:
                self._properties = self._decode(self._encoded)
            except WireError as error:
                raise SyntaxInvalid(error.reply_text) from error
        return self._properties


@dataclass(slots=True, eq=False)
class Subscription:
    """A consumer of this client."""

    tag: str
    callback: Callable[[SocketDelivery], None]
    no_ack: bool = False
    has_offset: bool = False
    """Whether it said where in a stream it begins."""


@dataclass(slots=True, eq=False, repr=False)
class SocketDelivery:
    """A delivery, see `transport.base.Delivery`; and its own `Carried`."""

    tag: int
    redelivered: bool
    route: Route
    body: bytes
    consumer: Subscription | None = None

    @property
    def message(self) -> SocketDelivery:
        """What was published: itself."""
        return self

    @property
    def exchange(self) -> str:
        """Where it was published."""
        return self.route.exchange

    @property
    def routing_key(self) -> str:
        """With which key."""
        return self.route.routing_key

    @property
    def properties(self) -> Properties:
        """Its properties."""
        return self.route.properties


class Inbox(deque["SocketDelivery | Callable[[], None]"]):
    """What came and was not dealt with: deliveries, and events as something to call, in order."""

    __slots__ = ()

    def take(self, consumers: Collection[Subscription]) -> list[SocketDelivery]:
        """Take the deliveries of some consumers out, in order."""
        if not consumers:
            return []
        taken: list[SocketDelivery] = []
        kept: list[SocketDelivery | Callable[[], None]] = []
        for item in self._emptied():
            if isinstance(item, SocketDelivery) and item.consumer in consumers:
                taken.append(item)
            else:
                kept.append(item)
        self.extend(kept)
        return taken

    def _emptied(self) -> list[SocketDelivery | Callable[[], None]]:
        """All there is. Taken from the end: a thread that drains meanwhile keeps the order."""
        items: list[SocketDelivery | Callable[[], None]] = []
        with suppress(IndexError):
            items.extend(iter(self.pop, None))
        return items[::-1]

    def end(self) -> None:
        """The connection is closed: keep only what the broker has forgotten, as it was `no_ack`."""
        kept = [
            item
            for item in self._emptied()
            if isinstance(item, SocketDelivery)
            and item.consumer is not None
            and item.consumer.no_ack
        ]
        self.extend(kept)
