"""Recognizes a queue or an exchange in another run, even if its name differs in each run.

A *place* is the name that the queue or exchange has in the reference run. A name that a second run
does not repeat is generated, and is matched by the order of declaration.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from ...model.queues import BaseQueue

type Kind = Literal["queue", "exchange"]
SERVER_NAMED = "amq.gen"
GENERATED = "#"
"""The start of the label of a generated name, such as `#1` for the first."""


class Places:
    """The queues and exchanges of one run, in the order of their declaration or first use."""

    def __init__(self, reference: Places | None = None) -> None:
        self._reference = reference or self
        self._places: dict[tuple[Kind, str], str] = {}
        self._generated: dict[tuple[Kind, str], str] = {}
        """In the reference run, the label of each generated name."""
        self._unclaimed = list(self._reference._generated)
        self._routes: dict[str, list[str]] = {}
        """In the reference run, the queues of each place that stands for several."""

    def of(self, kind: Kind, name: str, replaces: str | None = None) -> str:
        """Return the place of a name. A new generated name takes the next place, or `replaces`."""
        key = kind, name
        if key not in self._places:
            is_known = key in self._reference._places
            free = None if is_known else next((it for it in self._unclaimed if it[0] == kind), None)
            self._places[key] = name if is_known else replaces or (free or key)[1]
            if (claimed := (kind, self._places[key])) in self._unclaimed:
                self._unclaimed.remove(claimed)
        return self._places[key]

    def of_queue(self, queue: BaseQueue, replaces: str | None = None) -> str:
        """Return the place of a queue."""
        is_server_named = queue.declaration.server_named
        return SERVER_NAMED if is_server_named else self.of("queue", queue.name, replaces)

    def find(self, queue: BaseQueue) -> str:
        """Return the place of a queue, without counting this as a use."""
        return SERVER_NAMED if queue.declaration.server_named else self.of_key(queue.name)

    def of_route(self, exchange: str, queues: Iterable[BaseQueue]) -> str:
        """Return the places of the queues that a message is routed to, or else of its exchange."""
        source = self.of("exchange", exchange) if exchange else "amq.default"
        parts = sorted(set(map(self.of_queue, queues)))
        self._routes["+".join(parts)] = parts
        return "+".join(parts) or source

    def of_key(self, routing_key: str) -> str:
        """Return the place of the queue that a routing key names, or else the key."""
        return self._places.get(("queue", routing_key), routing_key)

    def find_generated(self, control: Places) -> None:
        """Compare the reference run with a second run without a fault."""
        renamed = {kind for kind, _ in control._places.keys() - self._places.keys()}
        keys = [it for it in self._places if it not in control._places and it[0] in renamed]
        keys.sort(key=lambda each: each[0] != "queue")
        self._generated = {key: f"{GENERATED}{number}" for number, key in enumerate(keys, 1)}

    def is_generated(self, place: str) -> bool:
        """Return whether the name of a place differs in each run."""
        return self.label(place) != place

    def label(self, place: str) -> str:
        """Return the form of a place that is the same in every run of pytest."""
        labels = self._reference._generated
        parts = self._reference._routes.get(place) or [place]
        found = (labels.get(("queue", it)) or labels.get(("exchange", it), it) for it in parts)
        return "+".join(sorted(found))

    def labels(self) -> list[str]:
        """Return the label of each place."""
        return list({self.label(each) for each in [*self._places.values(), *self._routes]})
