"""The round-robin turns that have passed, for each consumer priority of a queue."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import attrgetter
from typing import NamedTuple


class _Delivery(NamedTuple):
    priority: int
    turn: int
    """The turn of the consumer that received the message."""
    latest_turn: int
    """The highest turn of any consumer at that time."""


_priority = attrgetter("priority")


@dataclass(slots=True, eq=False)
class PassedTurns:
    """The last turn that has passed for each priority.

    A delivery passes the turn of its consumer, and all turns of higher priorities, because those
    consumers were skipped. It therefore supersedes earlier deliveries at the same or a higher
    priority, and the remaining ones form a stack that is sorted by priority.
    """

    default: int = 0
    """The last passed turn of every priority that is below all recorded deliveries."""
    _deliveries: list[_Delivery] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self._deliveries)

    def last(self, priority: int) -> int:
        """Return the last turn that has passed for a priority."""
        at = bisect_right(self._deliveries, priority, key=_priority)
        if not at:
            return self.default
        delivery = self._deliveries[at - 1]
        return delivery.turn if delivery.priority == priority else delivery.latest_turn

    def record_delivery(self, priority: int, turn: int, latest_turn: int) -> None:
        """Pass `turn` for one priority, and `latest_turn` for all higher priorities."""
        deliveries = self._deliveries
        while deliveries and deliveries[-1].priority >= priority:
            deliveries.pop()
        deliveries.append(_Delivery(priority, turn, latest_turn))

    def reset(self, turn: int) -> None:
        """Make `turn` the last passed turn of every priority."""
        self.default = turn
        self._deliveries.clear()

    def keep_only(self, priorities: Iterable[int]) -> None:
        """Free the records that no consumer of the given priorities needs."""
        turns = sorted((priority, self.last(priority)) for priority in set(priorities))
        self._deliveries = [_Delivery(priority, turn, turn) for priority, turn in turns]
