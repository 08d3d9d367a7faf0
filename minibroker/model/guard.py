"""The lock that every call of a client takes, and what stands in its place."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self, TypeAlias

from ..errors import BrokerElsewhere

if TYPE_CHECKING:
    from threading import RLock

Guard: TypeAlias = "RLock | NoGuard"
"""The broker's lock: reentrant, and taken by every call that a client can make."""


class NoGuard:
    """No lock, for a model that one thread alone uses."""

    def acquire(self, blocking: bool = True) -> bool:
        """Nothing to wait for."""
        return True

    def release(self) -> None:
        """Nothing to give back."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass


class ParentsGuard(NoGuard):
    """The lock of a broker that was inherited over a fork: nobody gets it.

    So every call that a client can make raises BrokerElsewhere with the given text.
    """

    def __init__(self, text: str) -> None:
        self.text = text

    def acquire(self, blocking: bool = True) -> bool:
        """Raise."""
        raise BrokerElsewhere(self.text)

    def __enter__(self) -> Self:
        raise BrokerElsewhere(self.text)
