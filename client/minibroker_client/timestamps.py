"""When a message was sent, for those who want a datetime and those who want a number."""

from __future__ import annotations

from datetime import datetime
from typing import Any

_NUMBERS = (int, float)


class Timestamp(datetime):
    """A datetime that is also the number AMQP carries and Kombu hands out: seconds since 1970.

    `datetime.fromtimestamp(it)`, `time.time() - it` and `it < 1_700_000_000` do what they do with
    the number. As a key of a dict it is the datetime.
    """

    __slots__ = ()

    @classmethod
    def of(cls, when: datetime) -> Timestamp:
        """The same time."""
        same: Any = when.__reduce__()[1]  # what it is pickled by: a third of the time of its fields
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
        return not self == other  # datetime has its own, which knows no numbers

    __hash__ = datetime.__hash__

    def __lt__(self, other: Any) -> bool:
        return int(self) < other if isinstance(other, _NUMBERS) else super().__lt__(other)

    def __le__(self, other: Any) -> bool:
        return int(self) <= other if isinstance(other, _NUMBERS) else super().__le__(other)

    def __gt__(self, other: Any) -> bool:
        return int(self) > other if isinstance(other, _NUMBERS) else super().__gt__(other)

    def __ge__(self, other: Any) -> bool:
        return int(self) >= other if isinstance(other, _NUMBERS) else super().__ge__(other)
