"""A process-wide registry of brokers that are shared by name."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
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
    keep_while: dict[object, Callable[[BrokerT], bool]] = field(default_factory=dict)


class NamedBrokers[BrokerT: Closable]:
    """Reference-counted brokers by name. Thread-safe. An instance lives as long as the process."""

    def __init__(self, before_close: Callable[[str, BrokerT], None] | None = None) -> None:
        self._before_close = before_close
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

    def keep_while(self, name: str, key: object, condition: Callable[[BrokerT], bool]) -> None:
        """Keep a broker open if a condition holds when its last user releases it."""
        with self._lock:
            if (shared := self._shared.get(name)) is not None:
                shared.keep_while[key] = condition

    def _release(self, name: str, shared: _SharedBroker[BrokerT]) -> None:
        """Release one reference. The last one closes the broker and frees its name."""
        with self._lock:
            shared.users -= 1
            if shared.users or self._shared.get(name) is not shared:  # in use, or the parent's
                return
            if any(condition(shared.broker) for condition in list(shared.keep_while.values())):
                return
            del self._shared[name]
            if self._before_close is not None:
                self._before_close(name, shared.broker)
            # Close under the lock: a new broker may need the resources that this one releases.
            shared.broker.close()

    def names(self) -> list[str]:
        """Return the names in use, in alphabetical order."""
        with self._lock:
            return sorted(self._shared)

    def _forked(self) -> None:
        self._lock = threading.RLock()  # the old lock may be held by a thread of the parent
        self.inherited |= {name: shared.broker for name, shared in self._shared.items()}
        self._shared = {}
