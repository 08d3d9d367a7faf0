"""A process-wide registry of brokers that are shared by name."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol

type Release = Callable[[], None]
"""A function that releases a shared broker. Call it exactly once."""
UNREACHABLE_FROM_CHILD = (
    "a worker's child process cannot reach a broker in its parent's memory, so its messages would "
    "be lost. Use a shared data directory (file:PATH?shared=true) or a server"
)


class Closable(Protocol):
    """An object that can be shared through `NamedBrokers`."""

    def close(self) -> None:
        """Close the object after its last user has released it."""


@dataclass(slots=True, eq=False)
class _SharedBroker[BrokerT: Closable]:
    broker: BrokerT
    users: int = 0


class NamedBrokers[BrokerT: Closable]:
    """Reference-counted brokers by name. Thread-safe. An instance lives as long as the process.

    Args:
        must_stay: Returns whether a broker stays open although its last user has released it.
    """

    def __init__(self, must_stay: Callable[[BrokerT], bool] = lambda _: False) -> None:
        self._must_stay = must_stay
        self._lock = threading.RLock()
        """Reentrant: the garbage collector may release a broker while this thread creates one."""
        self._shared: dict[str, _SharedBroker[BrokerT]] = {}
        self.inherited: dict[str, BrokerT] = {}
        """In a forked child, the parent's brokers. `acquire` never returns them."""
        if hasattr(os, "register_at_fork"):  # not on platforms without fork
            os.register_at_fork(after_in_child=self._forked)

    def acquire(self, name: str, make: Callable[[], BrokerT]) -> tuple[BrokerT, Release]:
        """Return the named broker, created with `make` if needed, and a function to release it."""
        with self._lock:
            shared = self._shared.get(name)
            if shared is None:
                shared = self._shared[name] = _SharedBroker(make())
            shared.users += 1
            return shared.broker, partial(self._release, name, shared)

    def _release(self, name: str, shared: _SharedBroker[BrokerT]) -> None:
        """Release one reference. The last one closes the broker and frees its name."""
        with self._lock:
            shared.users -= 1
            if shared.users or self._shared.get(name) is not shared:  # in use, or the parent's
                return
            if not self._must_stay(shared.broker):
                del self._shared[name]
                # Close under the lock: a new broker may need the resources that this one releases.
                shared.broker.close()

    def close_unused(self) -> None:
        """Close the brokers that have stayed open without a user."""
        with self._lock:
            for name in [name for name, shared in self._shared.items() if not shared.users]:
                self._shared.pop(name).broker.close()

    def names(self) -> list[str]:
        """Return the names in use, in alphabetical order."""
        with self._lock:
            return sorted(self._shared)

    def _forked(self) -> None:
        self._lock = threading.RLock()  # the old lock may be held by a thread of the parent
        self.inherited |= {name: shared.broker for name, shared in self._shared.items()}
        self._shared = {}
