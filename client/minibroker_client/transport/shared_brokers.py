"""Brokers that a whole process shares by name."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Generic, Protocol, TypeAlias, TypeVar

Release: TypeAlias = Callable[[], None]
"""Gives a broker back: to be called once."""


class Closable(Protocol):
    """What can be shared."""

    def close(self) -> None:
        """End it."""


BrokerT = TypeVar("BrokerT", bound=Closable)


@dataclass(slots=True, eq=False)
class _SharedBroker(Generic[BrokerT]):
    broker: BrokerT
    users: int = 0


class NamedBrokers(Generic[BrokerT]):
    """Brokers by name, counted by who uses them. Thread-safe. Lives as long as the process."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        """The garbage collector may give one back in the thread that is making another."""
        self._shared: dict[str, _SharedBroker[BrokerT]] = {}
        self.inherited: dict[str, BrokerT] = {}
        """In a forked child those that its parent had; nobody here is given one of them."""
        if hasattr(os, "register_at_fork"):  # not where there is no fork
            os.register_at_fork(after_in_child=self._forked)

    def acquire(self, name: str, make: Callable[[], BrokerT]) -> tuple[BrokerT, Release]:
        """The broker of that name, made if there is none, and what to call, once, when done."""
        with self._lock:
            shared = self._shared.get(name)
            if shared is None:
                shared = self._shared[name] = _SharedBroker(make())
            shared.users += 1
            return shared.broker, partial(self._release, name, shared)

    def _release(self, name: str, shared: _SharedBroker[BrokerT]) -> None:
        """One user less; after the last one the broker is closed and the name free."""
        with self._lock:
            shared.users -= 1
            if shared.users or self._shared.get(name) is not shared:  # it is a parent's
                return
            del self._shared[name]
            # Closed under the lock: one made anew may need what this one gives free by it.
            shared.broker.close()

    def names(self) -> list[str]:
        """The names in use, in alphabetical order."""
        with self._lock:
            return sorted(self._shared)

    def _forked(self) -> None:
        self._lock = threading.RLock()  # the other one may be held by a thread that is not here
        self.inherited |= {name: shared.broker for name, shared in self._shared.items()}
        self._shared = {}
