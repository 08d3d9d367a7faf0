"""The way back along bindings: which exchanges lead to a queue or an exchange."""

from __future__ import annotations

from collections.abc import Mapping

from .exchange import Destination, Exchange


class Sources:
    """An index from destinations to their sources, built when something is first deleted.

    A broker that deletes nothing, as most that a test forks, never pays for it.
    """

    __slots__ = ("_exchanges", "_known")

    def __init__(self, exchanges: Mapping[str, Exchange]) -> None:
        """`exchanges` is the virtual host's own table."""
        self._exchanges = exchanges
        self._known: dict[Destination, set[Exchange]] | None = None

    def bound(self, source: Exchange, destination: Destination) -> None:
        """There is a new binding."""
        if self._known is not None:
            self._known.setdefault(destination, set()).add(source)

    def unbound(self, source: Exchange, destination: Destination) -> None:
        """There is one binding less, which need not have been the last between the two."""
        if self._known is not None and not source.leads_to(destination):
            self._known[destination].discard(source)

    def remove(self, source: Exchange) -> None:
        """An exchange is about to leave the table, with its bindings."""
        if self._known is not None:
            for destination in {binding.destination for binding in source.bindings}:
                self._known[destination].discard(source)

    def pop(self, destination: Destination) -> set[Exchange]:
        """The exchanges that are bound to what is deleted now."""
        if self._known is None:
            self._known = self._found()
        return self._known.pop(destination, set())

    def forget(self) -> None:
        """Drop the index, because bindings were added without `bound`."""
        self._known = None

    def _found(self) -> dict[Destination, set[Exchange]]:
        found: dict[Destination, set[Exchange]] = {}
        for exchange in self._exchanges.values():
            if exchange.name:  # nothing comes back to the default exchange
                for binding in exchange.bindings:
                    found.setdefault(binding.destination, set()).add(exchange)
        return found

    def _check(self) -> None:
        if self._known is not None:
            known = {end: sources for end, sources in self._known.items() if sources}
            assert self._found() == known
