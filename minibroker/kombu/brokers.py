"""The registry of named brokers behind `minibroker://` URLs, and of their connections.

Kombu and Celery open and close connections freely, and a message must not be lost because its
producer disconnected before its consumer connected. A broker therefore lives from the first use of
its name until `reset` is called or the process exits.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from ..broker.broker import Broker
from ..common.celery_apps import celery_apps
from ..common.urls import read_url
from ..errors import ConnectionForced, NotAllowed
from .shared_names import SharedNames, fork_error_text, names

if TYPE_CHECKING:
    from .kombu_connection import Connection

DEFAULT_NAMES = frozenset({"", "localhost"})
"""The host names that Kombu uses for a URL without a host. They refer to the default broker."""


@dataclass(slots=True)
class Address:
    """The broker name, virtual host and user from a URL."""

    name: str
    vhost: str
    user: str


def normalize_name(name: str | None) -> str:
    """Return the canonical form of a broker name. Host names in URLs are case-insensitive."""
    lower = (name or "").lower()
    return "" if lower in DEFAULT_NAMES else lower


def address_of(client: Any) -> Address:
    """Return the address of a `kombu.Connection`.

    Kombu splits `minibroker://name/vhost` into host and virtual host. For
    `minibroker+memory://name/vhost`, it passes `memory://name/vhost` as the host.
    """
    host, vhost, user = client.hostname, client.virtual_host, client.userid
    if host and "://" in host:
        parts = read_url(host)
        host = parts.host
        vhost = parts.vhost or vhost
        user = parts.user or user
    return Address(normalize_name(host), vhost or "/", user or "guest")


def _close(connection: Connection, reason: str) -> None:
    """Close a connection, and make Celery's `rpc://` backend subscribe again if it was using it.

    Kombu would reconnect without the backend's consumer, so that no result could arrive.
    """
    connection.disconnect(ConnectionForced(reason))
    for app in celery_apps():
        results: Any = getattr(getattr(app, "_backend", None), "result_consumer", None)
        if connection.client and getattr(results, "_connection", None) is connection.client:
            results.on_after_fork()


class BrokerRegistry:
    """A thread-safe registry of brokers by name. A forked child gets an error for its parent's."""

    def __init__(self, names: SharedNames) -> None:
        """Create a registry. `names` shares the names in use with forked children."""
        self._lock = threading.RLock()
        self._created: dict[str, Broker] = {}
        self._overrides: dict[str, list[Broker]] = {}
        """The brokers installed by `use`, innermost first."""
        self._exposed: set[str] = set()
        """The names whose broker the program has asked for, so that it may serve or inspect it."""
        self._was_reset = False
        self._names = names
        self._connections: WeakSet[Connection] = WeakSet()

    def find(self, name: str) -> Broker:
        """Return the broker with this name: the current override, or a broker created on demand.

        Raises:
            NotAllowed: This process was forked from the one that owns the broker.
        """
        name = normalize_name(name)
        with self._lock:
            overrides = self._overrides.get(name)
            if overrides:
                return overrides[0]
            found = self._created.get(name)
            if found is None or found.closed:
                process = self._names.process_of(name)
                if process is not None:
                    raise NotAllowed(fork_error_text(process))
                found = self._created[name] = Broker()
                self._names.add(name)
            return found

    def expose(self, name: str) -> Broker:
        """Return the broker with this name like `find`, and record that the program has it."""
        with self._lock:
            self._exposed.add(normalize_name(name))
            return self.find(name)

    def is_exposed(self, name: str) -> bool:
        """Return whether the program has access to the broker object behind a normalized name."""
        return name in self._exposed or self.is_overridden(name)

    def is_overridden(self, name: str) -> bool:
        """Return whether `use` has installed a broker for a normalized name."""
        return bool(self._overrides.get(name))

    def is_private(self, name: str) -> bool:
        """Return whether the program has shown that it means this process's own broker."""
        return self._was_reset or self.is_exposed(name)

    def current(self) -> dict[str, Broker]:
        """Return the open brokers by name."""
        with self._lock:
            used = {name: each[0] for name, each in self._overrides.items() if each}
            return {name: each for name, each in (self._created | used).items() if not each.closed}

    def unexposed(self) -> list[Broker]:
        """Return the brokers that only Kombu connections in this process can reach."""
        with self._lock:
            return [each for name, each in self._created.items() if name not in self._exposed]

    def push_override(self, name: str, broker: Broker) -> None:
        """Make a name refer to `broker`, and close the name's connections to other brokers."""
        name = normalize_name(name)
        with self._lock:
            self._overrides.setdefault(name, []).insert(0, broker)
            self._names.add(name)
            self._disconnect(name, broker)

    def pop_override(self, name: str, broker: Broker) -> None:
        """Remove an override, so that the name refers to the previous broker again."""
        name = normalize_name(name)
        with self._lock:
            overrides = self._overrides.get(name, [])
            if broker in overrides:
                overrides.remove(broker)
            if not overrides and name not in self._created:
                self._names.discard(name)
            self._disconnect(name, None)

    def _disconnect(self, name: str, keep: Broker | None) -> None:
        for connection in list(self._connections):
            if connection.broker_name == name and connection.broker is not keep:
                _close(connection, f"the name {name!r} now refers to another broker")

    def reset(self) -> None:
        """Close and remove the brokers that this registry created."""
        with self._lock:
            created = list(self._created.values())
            for connection in list(self._connections):
                if connection.broker in created:
                    _close(connection, "the broker was reset")
            for name in self._created:
                if not self._overrides.get(name):
                    self._names.discard(name)
            self._created.clear()
            self._names.forget_inherited()
            self._was_reset = True
        for each in created:
            each.close()

    def track(self, connection: Connection) -> None:
        """Track a connection, so that it is closed when its name refers to another broker."""
        with self._lock:
            self._connections.add(connection)

    def forked(self) -> None:
        """Discard the inherited brokers in a forked child, where they are only stale copies."""
        self._lock = threading.RLock()  # a thread of the parent may hold the inherited lock
        parent = os.getppid()
        self._created.clear()
        self._overrides.clear()
        self._exposed.clear()
        self._was_reset = False
        for connection in self._connections:
            connection.owner_pid = parent
        self._connections = WeakSet()


brokers = BrokerRegistry(names)
"""The registry of this process."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=brokers.forked)


def broker(name: str = "") -> Broker:
    """Return the broker behind `minibroker://name`, for example to inspect or serve it.

    The broker is created on first use of its name, by this function or by a connection. It lives
    until `reset` is called or the process exits. Thread-safe.

    Args:
        name: The host part of the URL, case-insensitive. Empty for the default broker.

    Returns:
        The in-process broker.

    Raises:
        NotAllowed: This process was forked from the one that owns the broker.
    """
    return brokers.expose(name)


@contextmanager
def use[BrokerT: Broker](broker: BrokerT, name: str = "") -> Iterator[BrokerT]:
    """Make `minibroker://name` refer to your own broker for the duration of a `with` block.

    Existing connections to this name, such as pooled ones, are closed on entry and on exit, so that
    they reconnect to the right broker. The broker itself stays open. Blocks may be nested.

    Args:
        broker: The broker to use, such as a `TestBroker`.
        name: The host part of the URL, case-insensitive. Empty for the default broker.

    Yields:
        The same broker.

    Raises:
        TypeError: `broker` is not a broker.

    Example:
        ```python
        from kombu import Connection
        from minibroker.kombu import use
        from minibroker.testing import TestBroker

        with TestBroker() as broker, use(broker), Connection("minibroker://") as connection:
            connection.SimpleQueue("jobs").put({"n": 1})
            assert len(broker.messages("jobs")) == 1
        ```
    """
    # With `--minibroker-real`, reading `connect` on the `RealBroker` skips the test.
    if not callable(getattr(broker, "connect", None)):
        raise TypeError(f"use() expects a Broker, got {broker!r}")
    brokers.push_override(name, broker)
    try:
        yield broker
    finally:
        brokers.pop_override(name, broker)


def reset() -> None:
    """Close the brokers that `minibroker://` URLs created, discarding their contents.

    Their connections are closed, and reconnect to new, empty brokers. A broker installed by `use`
    is not affected. Thread-safe.
    """
    brokers.reset()
