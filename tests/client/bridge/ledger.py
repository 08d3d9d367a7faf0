"""A record of the messages that a source held and a target received, and the checks on it."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass
from itertools import pairwise


@dataclass(slots=True, kw_only=True)
class Guarantees:
    """The guarantees that depend on a link's source and target."""

    has_ids: bool = True
    """Whether the target carries message IDs."""
    keeps_ids: bool = False
    """Whether a duplicate has the ID of its original."""
    reorderings: int | None = 0
    """How often a first arrival may have a lower number than the previous one, if limited."""


class Ledger:
    """Numbered messages without IDs. Every fifth number is sent as two identical messages."""

    def __init__(self, numbers: int) -> None:
        self.sent = [b"%d" % n for n in range(numbers) for _ in range(1 if n % 5 else 2)]
        self.arrived: list[tuple[bytes, str | None]] = []
        """The body and message ID of each arrival, in order."""

    def record(self, body: bytes, message_id: str | None) -> None:
        """Record an arrival at the target."""
        self.arrived.append((bytes(body), message_id))

    def missing(self) -> list[bytes]:
        """Return the bodies that have arrived less often than they were sent."""
        return list(Counter(self.sent) - Counter(body for body, _ in self.arrived))

    @property
    def duplicates(self) -> int:
        """The number of surplus arrivals."""
        return len(self.arrived) - len(self.sent)

    def check(self, guarantees: Guarantees) -> None:
        """Assert that nothing is lost, and that the IDs and the order are as guaranteed."""
        assert not self.missing(), f"lost: {self.missing()}"
        bodies = dict.fromkeys(body for body, _ in self.arrived)
        assert bodies.keys() == set(self.sent), f"never sent: {bodies.keys() - set(self.sent)}"
        if guarantees.reorderings is not None:
            jumps = [(a, b) for a, b in pairwise(map(int, bodies)) if b < a]
            assert len(jumps) <= guarantees.reorderings, f"out of order: {jumps}"
        if guarantees.has_ids:
            self._check_ids(guarantees.keeps_ids)

    def _check_ids(self, keeps_ids: bool) -> None:
        bodies_by_id = defaultdict(set)
        for body, message_id in self.arrived:
            assert message_id, f"no ID: {body!r}"
            bodies_by_id[message_id].add(body)
        shared = {each: bodies for each, bodies in bodies_by_id.items() if len(bodies) > 1}
        assert not shared, f"different messages share an ID: {shared}"
        sent, ids = Counter(self.sent), Counter(body for (body,) in bodies_by_id.values())
        assert not sent - ids, f"identical messages share an ID: {list(sent - ids)}"
        if keeps_ids:
            assert not ids - sent, f"duplicates have a new ID: {list(ids - sent)}"
