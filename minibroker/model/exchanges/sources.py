"""A reverse index of bindings: the source exchanges of each queue or exchange."""

from __future__ import annotations

from collections.abc import Mapping

from .exchange import Destination, Exchange


class SourceIndex:
    """An index from destinations to their source exchanges, built on the first deletion.

    A broker that deletes nothing, like most brokers forked for a test, never pays for it.
    """

    __slots__ = ("_exchanges", "_index")

    def __init__(self, exchanges: Mapping[str, Exchange]) -> None:
        """Create an index over `exchanges`, the virtual host's live table."""
        self._exchanges = exchanges
        self._index: dict[Destination, set[Exchange]] | None = None

    def on_bind(self, source: Exchange, destination: Destination) -> None:
        """Record a new binding."""
        if self._index is not None:
            self._index.setdefault(destination, set()).add(source)

    def on_unbind(self, source: Exchange, destination: Destination) -> None:
        """Record a removed binding. Other bindings between the same two ends may remain."""
        if self._index is not None and not source.has_binding_to(destination):
            self._index[destination].discard(source)

    def remove(self, source: Exchange) -> None:
        """Remove a source exchange that is about to be deleted along with its bindings."""
        if self._index is not None:
            for destination in {binding.destination for binding in source.bindings}:
                self._index[destination].discard(source)

    def pop(self, destination: Destination) -> set[Exchange]:
        """Remove a deleted destination from the index and return its source exchanges."""
        if self._index is None:
            self._index = self._build()
        return self._index.pop(destination, set())

    def invalidate(self) -> None:
        """Discard the index, because bindings were added without `on_bind`."""
        self._index = None

    def _build(self) -> dict[Destination, set[Exchange]]:
        found: dict[Destination, set[Exchange]] = {}
        for exchange in self._exchanges.values():
            if exchange.name:  # skip the default exchange's implicit bindings
                for binding in exchange.bindings:
                    found.setdefault(binding.destination, set()).add(exchange)
        return found
