"""The router, which finds the queues for a message published to an exchange.

It follows exchange-to-exchange bindings and alternate exchanges. If the result depends only on the
routing key, it is cached in `exchange.route_cache`. Not thread-safe: callers must hold the broker
lock. Source: RabbitMQ's `rabbit_exchange:route`; semantics.md 50 and 52.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Final, NamedTuple

from .exchanges.exchange import Exchange
from .message import Message
from .queues import BaseQueue

ROUTE_CACHE_SIZE: Final = 4096
"""Maximum number of routing keys cached per exchange. A full cache is cleared."""
MAX_CACHED_ROUTES: Final = 1 << 18
"""The number of cached routes plus their queues at which a virtual host's caches are cleared."""


class _Held(tuple[()]):
    """An empty tuple that is distinguishable from `()` by identity."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "HELD"


HELD: Final[tuple[BaseQueue, ...]] = _Held()
"""The route of a message that reached no queue yet but is held by a delayed exchange.

Such a message is not unroutable. Test for this value with `is`. It is empty and false like the `()`
of an unroutable message, so code that only pushes to queues needs no special case.
"""


class Route(NamedTuple):
    """A planned route for a message. Planning has no side effects."""

    queues: tuple[BaseQueue, ...]
    """The target queues, without duplicates."""
    holders: tuple[Exchange, ...]
    """The exchanges that would delay the message."""
    cacheable: bool
    """Whether the route depends only on the routing key."""
    round_robin: tuple[Exchange, ...]
    """The exchanges whose round-robin position advances if the route is taken."""
    replies: tuple[BaseQueue, ...] = ()
    """Direct reply-to addresses that receive the message immediately and do not count as queues."""
    exchanges: Sequence[Exchange] = ()
    """The exchanges that the message would pass through."""


class Router:
    """The router of one virtual host.

    `exchanges` is the virtual host's live table, used to look up alternate exchanges. The virtual
    host calls `clear_cache` after any change to exchanges, bindings or alternate exchanges, and
    after deleting a queue. With `immediate_replies`, direct reply-to addresses receive a message
    before any queue does.
    """

    __slots__ = (
        "_by_pattern",
        "_cached_exchanges",
        "_cached_size",
        "_exchanges",
        "_immediate_replies",
    )

    def __init__(self, exchanges: Mapping[str, Exchange], immediate_replies: bool = False) -> None:
        self._exchanges = exchanges
        self._immediate_replies = immediate_replies
        self._cached_exchanges: list[Exchange] = []
        self._by_pattern: dict[tuple[Exchange, Hashable], tuple[BaseQueue, ...]] = {}
        """Routes through a single exchange, by its `route_pattern`."""
        self._cached_size = 0

    def route(self, exchange: Exchange, message: Message) -> tuple[BaseQueue, ...]:
        """Route a message and return its queues without duplicates; empty means unroutable.

        Returns `HELD` if the message reaches no queue now but a delayed exchange holds it. The
        result is cached if the message has a single routing key and only that key, or the
        exchange's `route_pattern`, determined the route.
        """
        key = message.routing_key
        if message.extra_keys:
            return self.walk(exchange, message, (key, *message.extra_keys))
        queues = exchange.route_cache.get(key)
        if queues is not None:
            return queues
        pattern = exchange.route_pattern(message)
        queues = self._by_pattern.get((exchange, pattern))
        if queues is not None:
            if exchange.routes_by_key:
                self._cache_route(exchange, key, queues)
            return queues
        route = self._walk(exchange, message, (key,))
        if route.cacheable:
            self._cache_route(exchange, key, route.queues)
        if pattern is not None and len(route.exchanges) == 1:
            self._cached_size += len(pattern) + len(route.queues)
            if self._cached_size >= MAX_CACHED_ROUTES:
                self.clear_cache()
            elif len(self._by_pattern) >= ROUTE_CACHE_SIZE:
                self._by_pattern.clear()
            self._by_pattern[exchange, pattern] = route.queues
        return take_route(route, message)

    def walk(
        self, exchange: Exchange, message: Message, keys: tuple[str, ...]
    ) -> tuple[BaseQueue, ...]:
        """Route a message by the given keys instead of its own, bypassing the cache."""
        return take_route(self._walk(exchange, message, keys), message)

    def plan(self, exchange: Exchange, message: Message) -> Route:
        """Return the route that a message would take, without side effects."""
        return self._walk(exchange, message, (message.routing_key, *message.extra_keys))

    def clear_cache(self) -> None:
        """Clear all route caches. O(routes cached since the last call)."""
        for exchange in self._cached_exchanges:
            exchange.route_cache.clear()
        self._cached_exchanges.clear()
        self._by_pattern.clear()
        self._cached_size = 0

    def _cache_route(self, exchange: Exchange, key: str, queues: tuple[BaseQueue, ...]) -> None:
        if self._cached_size >= MAX_CACHED_ROUTES:
            self.clear_cache()
        self._cached_size += 1 + len(queues)
        cache = exchange.route_cache
        if not cache:
            self._cached_exchanges.append(exchange)
        elif len(cache) >= ROUTE_CACHE_SIZE:
            cache.clear()
        cache[key] = queues

    def _walk(self, exchange: Exchange, message: Message, keys: tuple[str, ...]) -> Route:
        queues: dict[BaseQueue, None] = {}
        holders: list[Exchange] = []
        visited = {exchange: None}
        waiting = [exchange]
        cacheable = True
        round_robin: tuple[Exchange, ...] = ()
        for current in waiting:  # breadth first: the list grows during iteration
            cacheable = cacheable and current.routes_by_key
            if current.would_hold(message):
                holders.append(current)
                continue
            if current.is_round_robin:
                round_robin += (current,)
            for destination in current.match(message, keys) or self._alternate(current):
                if not isinstance(destination, Exchange):
                    queues[destination] = None
                elif destination not in visited:
                    visited[destination] = None
                    waiting.append(destination)
        if self._immediate_replies and not all(queue.stores_messages for queue in queues):
            storing = tuple(queue for queue in queues if queue.stores_messages)
            replies = tuple(queue for queue in queues if not queue.stores_messages)
            return Route(storing, tuple(holders), cacheable, round_robin, replies, waiting)
        return Route(tuple(queues), tuple(holders), cacheable, round_robin, (), waiting)

    def _alternate(self, exchange: Exchange) -> tuple[Exchange, ...]:
        if not exchange.alternate:
            return ()  # an empty name means the default exchange, which has no bindings here
        alternate = self._exchanges.get(exchange.alternate)
        return () if alternate is None else (alternate,)


def take_route(route: Route, message: Message) -> tuple[BaseQueue, ...]:
    """Apply a route's side effects and return its queues, or `HELD`.

    The side effects are advancing round-robin exchanges, sending direct replies and holding delayed
    messages.
    """
    for exchange in route.round_robin:
        exchange.advance_round_robin()
    for reply in route.replies:
        reply.push(message)
    for holder in route.holders:
        holder.hold(message)
    return HELD if route.holders and not route.queues else route.queues
