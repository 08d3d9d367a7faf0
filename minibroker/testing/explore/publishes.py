"""Records the application's publishes, and recognizes the duplicates that a fault explains.

A correct publisher sends a message again if its confirm is lost, and a correct consumer publishes
its result again if its input is redelivered. A happy-path test does not expect those copies.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable
from typing import NamedTuple

from ...model.message import Message
from ..faults.case import Case
from .places import Places


class _Identities(NamedTuple):
    """The ways to recognize a message in another run, most specific first.

    A body may contain a time, and some clients generate a new message ID for each attempt.
    """

    both: Hashable
    body: Hashable
    message_id: Hashable


def _identities(message: Message, place: str, places: Places) -> _Identities:
    route = place, places.of("exchange", message.exchange), places.of_key(message.routing_key)
    message_id = message.properties.message_id or object()  # a missing ID equals no other
    return _Identities(
        (route, message_id, message.body), (route, None, message.body), (route, message_id, None)
    )


class Publishes:
    """The application's publishes in one run. Call with the broker's lock held."""

    def __init__(self, places: Places) -> None:
        self._places = places
        self._by_place: defaultdict[str, list[Case]] = defaultdict(list)
        self._by_identity: defaultdict[Hashable, list[Case]] = defaultdict(list)
        self.cases: dict[Message, Case] = {}
        self.duplicates: set[Message] = set()
        self.lost: set[Message] = set()
        """The messages that a restart has removed."""
        self._most_copies: dict[str, int] = {}

    def add(self, case: Case, place: str, expected: Publishes | None) -> bool:
        """Record a publish, and return whether it has more copies than it had in `expected`."""
        message = case.message
        assert message is not None
        identities = _identities(message, place, self._places)
        if expected is not None and self._exceeds(expected, identities, place):
            self.duplicates.add(message)
        for each in identities:
            self._by_identity[each].append(case)
        self._by_place[place].append(case)
        self.cases[message] = case
        copies = len(self._by_identity[identities.body])
        self._most_copies[place] = max(self._most_copies.get(place, 0), copies)
        return message in self.duplicates

    def _exceeds(self, expected: Publishes, identities: _Identities, place: str) -> bool:
        """Return whether one more copy of a message is more than `expected` has."""
        for each in identities:
            if allowed := len(expected._by_identity.get(each, ())):
                return self._surviving(self._by_identity[each]) >= allowed
        # Both the ID and the body differ in each run, so the highest count of the place applies.
        most = expected._most_copies.get(place)
        return most is not None and self._surviving(self._by_identity[identities.body]) >= most

    def _surviving(self, cases: list[Case]) -> int:
        return sum(not (each.dropped or each.message in self.lost) for each in cases)

    def counts(self) -> Counter[str]:
        """Return the number of messages that were stored, by place."""
        return Counter({place: self._surviving(each) for place, each in self._by_place.items()})

    def reordered(self, expected: Publishes) -> list[str]:
        """Return the places that received the same bodies as in `expected`, in another order."""
        pairs = ((each, self._bodies(each), expected._bodies(each)) for each in self._by_place)
        return [each for each, own, other in pairs if own != other and sorted(own) == sorted(other)]

    def _bodies(self, place: str) -> list[bytes]:
        messages = filter(None, (each.message for each in self._by_place.get(place, ())))
        return [m.body for m in messages if not (self.is_lost(m) or m in self.duplicates)]

    def is_lost(self, message: Message) -> bool:
        """Return whether a fault kept a message from reaching its consumers."""
        case = self.cases.get(message)
        return case is not None and (case.dropped or message in self.lost)
