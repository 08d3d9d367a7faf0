"""A message timestamp that works both as a `datetime` and as a number."""

from __future__ import annotations

from datetime import datetime
from typing import Any

_NUMBERS = (int, float)


class Timestamp(datetime):
    """A `datetime` that also behaves like Unix time in seconds, the form that AMQP and Kombu use.

    `datetime.fromtimestamp(ts)`, `time.time() - ts` and `ts < 1_700_000_000` work as they do with a
    number. It hashes as a `datetime`.
    """

    __slots__ = ()

    @classmethod
    def of(cls, when: datetime) -> Timestamp:
        """Convert a `datetime` to a `Timestamp`."""
        # Using the pickle state takes a third of the time of copying the fields.
        same: Any = when.__reduce__()[1]
        return cls(*same)

    def __index__(self) -> int:
        return int(self.timestamp())

    __int__ = __index__

    def __float__(self) -> float:
        return self.timestamp()

    def __add__(self, other: Any) -> Any:
        return int(self) + other if isinstance(other, _NUMBERS) else super().__add__(other)

    __radd__ = __add__

    def __sub__(self, other: Any) -> Any:
        return int(self) - other if isinstance(other, _NUMBERS) else super().__sub__(other)

    def __rsub__(self, other: Any) -> Any:
        if isinstance(other, _NUMBERS):
            return other - int(self)
        return NotImplemented

    def __eq__(self, other: object) -> bool:
        return int(self) == other if isinstance(other, _NUMBERS) else super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other  # Needed because `datetime.__ne__` does not handle numbers.

    __hash__ = datetime.__hash__

    def __lt__(self, other: Any) -> bool:
        return int(self) < other if isinstance(other, _NUMBERS) else super().__lt__(other)

    def __le__(self, other: Any) -> bool:
        return int(self) <= other if isinstance(other, _NUMBERS) else super().__le__(other)

    def __gt__(self, other: Any) -> bool:
        return int(self) > other if isinstance(other, _NUMBERS) else super().__gt__(other)

    def __ge__(self, other: Any) -> bool:
        return int(self) >= other if isinstance(other, _NUMBERS) else super().__ge__(other)
