"""A reverse index of bindings: the source exchanges of each queue or exchange."""

from __future__ import annotations

from collections.abc import Mapping

from .exchange import Destination, Exchange


class Sources:
    """An index from destinations to their source exchanges, built on the first deletion.

    A broker that deletes nothing, like most brokers forked for a test, never pays for it.
    """

    __slots__ = ("_exchanges", "_known")

    def __init__(self, exchanges: Mapping[str, Exchange]) -> None:
        """Create an index over `exchanges`, the virtual host's live table."""
        self._exchanges = exchanges
        self._known: dict[Destination, set[Exchange]] | None = None

    def bound(self, source: Exchange, destination: Destination) -> None:
        """Record a new binding."""
        if self._known is not None:
            self._known.setdefault(destination, set()).add(source)

    def unbound(self, source: Exchange, destination: Destination) -> None:
        """Record a removed binding. Other bindings between the same two ends may remain."""
        if self._known is not None and not source.leads_to(destination):
            self._known[destination].discard(source)

    def remove(self, source: Exchange) -> None:
        """Remove a source exchange that is about to be deleted along with its bindings."""
        if self._known is not None:
            for destination in {binding.destination for binding in source.bindings}:
                self._known[destination].discard(source)

    def pop(self, destination: Destination) -> set[Exchange]:
        """Remove a deleted destination from the index and return its source exchanges."""
        if self._known is None:
            self._known = self._found()
        return self._known.pop(destination, set())

    def forget(self) -> None:
        """Discard the index, because bindings were added without `on_bind`."""
        self._known = None

    def _found(self) -> dict[Destination, set[Exchange]]:
        found: dict[Destination, set[Exchange]] = {}
        for exchange in self._exchanges.values():
            if exchange.name:  # skip the default exchange's implicit bindings
                for binding in exchange.bindings:
                    found.setdefault(binding.destination, set()).add(exchange)
        return found

    def _check(self) -> None:
        if self._known is not None:
            known = {end: sources for end, sources in self._known.items() if sources}
            assert self._found() == known
