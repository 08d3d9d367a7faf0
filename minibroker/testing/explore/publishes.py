"""Records the application's publishes, and recognizes the duplicates that a fault explains.

A correct publisher sends a message again if its confirm is lost, and a correct consumer publishes
its result again if its input is redelivered. A happy-path test does not expect those copies.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable

from ...model.message import Message
from ..faults.case import Case


class Publishes:
    """The application's publishes in one run. Call with the broker's lock held."""

    def __init__(self) -> None:
        self._by_content: defaultdict[str, defaultdict[Hashable, list[Case]]]
        self._by_content = defaultdict(lambda: defaultdict(list))
        self.cases: dict[Message, Case] = {}
        self.duplicates: set[Message] = set()
        self.lost: set[Message] = set()
        """The messages that a restart has removed."""
        self._most_copies: dict[str, int] = {}

    def add(self, case: Case, place: str, expected: Publishes | None) -> bool:
        """Record a publish, and return whether it has more copies than it had in `expected`."""
        message = case.message
        assert message is not None
        content = message.exchange, message.routing_key, message.body
        copies = self._by_content[place][content]
        allowed = None if expected is None else expected._copies_of(place, content)
        is_duplicate = allowed is not None and self._surviving(copies) >= allowed
        copies.append(case)
        self.cases[message] = case
        self._most_copies[place] = max(self._most_copies.get(place, 0), len(copies))
        if is_duplicate:
            self.duplicates.add(message)
        return is_duplicate

    def _copies_of(self, place: str, content: Hashable) -> int | None:
        """Return how often a message was published, or `None` if nothing went to its place.

        A body with an ID or a time differs in each run, so it gets the highest count of its place.
        """
        if place not in self._most_copies:
            return None
        return len(self._by_content[place].get(content, ())) or self._most_copies[place]

    def _surviving(self, cases: list[Case]) -> int:
        return sum(not (each.dropped or each.message in self.lost) for each in cases)

    def counts(self) -> Counter[str]:
        """Return the number of messages that were stored, by place."""
        return Counter({
            place: sum(map(self._surviving, contents.values()))
            for place, contents in self._by_content.items()
        })  # fmt: skip

    def is_lost(self, message: Message) -> bool:
        """Return whether a fault kept a message from reaching its consumers."""
        case = self.cases.get(message)
        return case is not None and (case.dropped or message in self.lost)
