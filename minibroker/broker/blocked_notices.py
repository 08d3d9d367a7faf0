"""How connections are told that publishers have to wait."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from ..events import Blocked, Unblocked
from ..model.connection import Connection
from ..model.gate import QUIET
from ..model.host import Host


class BlockedNotices:
    """Tells all connections what changes at the gate, at most as often as RabbitMQ does."""

    def __init__(self, host: Host, connections: Callable[[], Iterable[Connection]]) -> None:
        self._now = host.now
        self._later = host.timers.new(lambda _: self.tell(host.gate.words))
        self._told: str | None = None
        """What connections were told last."""
        self._quiet = 0
        """Until when they are not told to wait."""
        self._connections = connections

    def tell(self, words: str | None) -> None:
        """Publishers have to wait for this reason, or with None for nothing any more."""
        self._later.clear()
        if words == self._told:
            return
        if words is None:
            self._quiet = self._now() + QUIET
        elif self._now() < self._quiet:
            self._later.set(self._quiet)
            return
        self._told = words
        for connection in self._connections():
            connection.send(Unblocked() if words is None else Blocked(words))
