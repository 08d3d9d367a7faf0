"""Messages as they come over a socket. One record per delivery: it is its own message, too.

What messages have in common, where they were published and their properties, is one `Route` for
many of them, decoded when somebody looks.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from minibroker.wire.properties import Properties


class Route:
    """Where messages were published, and their properties as they were encoded."""

    __slots__ = ("_decode", "_encoded", "_properties", "exchange", "routing_key")

    def __init__(
        self,
        exchange: str,
        routing_key: str,
        encoded: bytes,
        decode: Callable[[bytes], Properties],
    ) -> None:
        self.exchange = exchange
        self.routing_key = routing_key
        self._encoded = encoded
        self._decode = decode
        self._properties: Properties | None = None

    @property
    def properties(self) -> Properties:
        """The properties. Raises what decoding raises."""
        if self._properties is None:
            self._properties = self._decode(self._encoded)
        return self._properties


class Subscription:
    """A consumer of this client."""

    __slots__ = ("callback", "no_ack", "tag")

    def __init__(
        self, tag: str, callback: Callable[[SocketDelivery], None], no_ack: bool = False
    ) -> None:
        self.tag = tag
        self.callback = callback
        self.no_ack = no_ack


class SocketDelivery:
    """A delivery, see `transport.base.Delivery`; and its own `Carried`."""

    __slots__ = ("body", "consumer", "redelivered", "route", "tag")

    def __init__(
        self,
        tag: int,
        redelivered: bool,
        route: Route,
        body: bytes,
        consumer: Subscription | None = None,
    ) -> None:
        self.tag = tag
        self.redelivered = redelivered
        self.route = route
        self.body = body
        self.consumer = consumer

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
        """All there is, taken out one by one: another thread may take some at the same time."""
        items = []
        with suppress(IndexError):
            while True:
                items.append(self.popleft())
        return items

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
