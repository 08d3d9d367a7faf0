"""The type of the broker lock, and its substitutes for single-threaded and forked brokers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from ..errors import BrokerElsewhere

if TYPE_CHECKING:
    from threading import RLock

type BrokerLock = RLock | NullLock
"""The broker lock, which is reentrant and acquired by every client call."""


class NullLock:
    """A no-op lock for a model that only one thread uses."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Succeed immediately."""
        return True

    def release(self) -> None:
        """Do nothing."""

    def _is_owned(self) -> bool:
        return False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass


class InheritedLock(NullLock):
    """The lock of a broker inherited across a fork, which can never be acquired.

    As a result, every client call raises `BrokerElsewhere` with the given text.
    """

    def __init__(self, text: str) -> None:
        self.text = text

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Raise `BrokerElsewhere`."""
        raise BrokerElsewhere(self.text)

    def __enter__(self) -> Self:
        raise BrokerElsewhere(self.text)
