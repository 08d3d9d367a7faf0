"""The brokers behind the URLs, by name, and who is connected to them.

Kombu and Celery open and close connections as they please, and a message must not be lost because
its producer was gone before its consumer came. So a broker lives from the first look at its name
until `reset`, or the end of the process.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakSet

from ..broker.broker import Broker
from ..common.urls import read_url
from ..errors import ConnectionForced, NotAllowed
from .shared_names import SharedNames, names, why_not_here

if TYPE_CHECKING:
    from .kombu_connection import Connection

BrokerT = TypeVar("BrokerT", bound=Broker)
HERE = frozenset({"", "localhost"})
"""What Kombu writes where there is no name, and so the name of the broker without one."""


@dataclass(slots=True)
class Address:
    """What a URL says: the name of a broker, a virtual host, a user."""

    name: str
    vhost: str
    user: str


def plain_name(name: str | None) -> str:
    """The name of a broker as all its spellings have it: URLs do not tell cases apart."""
    lower = (name or "").lower()
    return "" if lower in HERE else lower


def address_of(client: Any) -> Address:
    """The address in a `kombu.Connection`.

    Of `minibroker://name/vhost` Kombu has made host and virtual host; of
    `minibroker+memory://name/vhost` it leaves us `memory://name/vhost`, as a host.
    """
    host, vhost, user = client.hostname, client.virtual_host, client.userid
    if host and "://" in host:
        parts = read_url(host)
        host = parts.host
        vhost = parts.vhost or vhost
        user = parts.user or user
    return Address(plain_name(host), vhost or "/", user or "guest")


class Brokers:
    """Brokers by name. Thread-safe, and says so where a process was forked away from them."""

    def __init__(self, names: SharedNames) -> None:
        """`names` is where children see which names have a broker."""
        self._lock = threading.RLock()
        self._made: dict[str, Broker] = {}
        self._lent: dict[str, list[Broker]] = {}
        """Those in `use`, the innermost first."""
        self._names = names
        self._connections: WeakSet[Connection] = WeakSet()

    def find(self, name: str) -> Broker:
        """The broker of a name: the one in use, or one that is made now, if there is none.

        Raises NotAllowed in a child of the process that has it.
        """
        name = plain_name(name)
        with self._lock:
            lent = self._lent.get(name)
            if lent:
                return lent[0]
            found = self._made.get(name)
            if found is None or found.closed:
                process = self._names.process_of(name)
                if process is not None:
                    raise NotAllowed(why_not_here(process))
                found = self._made[name] = Broker()
                self._names.add(name)
            return found

    def lend(self, name: str, broker: Broker) -> None:
        """From now on the name means this broker; who is connected by it has to connect anew."""
        name = plain_name(name)
        with self._lock:
            self._lent.setdefault(name, []).insert(0, broker)
            self._names.add(name)
            self._disconnect(name, broker)

    def take_back(self, name: str, broker: Broker) -> None:
        """The name means what it did before."""
        name = plain_name(name)
        with self._lock:
            lent = self._lent.get(name, [])
            if broker in lent:
                lent.remove(broker)
            if not lent and name not in self._made:
                self._names.discard(name)
            self._disconnect(name, None)

    def _disconnect(self, name: str, keep: Broker | None) -> None:
        for connection in list(self._connections):
            if connection.broker_name == name and connection.broker is not keep:
                why = f"another broker is now behind the name {name!r}"
                connection.replace(ConnectionForced(why))

    def reset(self) -> None:
        """Close those that were made here, and forget them."""
        with self._lock:
            made = list(self._made.values())
            for connection in list(self._connections):
                if connection.broker in made:
                    connection.replace(ConnectionForced("the broker was reset"))
            for name in self._made:
                if not self._lent.get(name):
                    self._names.discard(name)
            self._made.clear()
            self._names.forget_inherited()
        for each in made:
            each.close()

    def connected(self, connection: Connection) -> None:
        """Note a connection, which is closed when its name comes to mean another broker."""
        with self._lock:
            self._connections.add(connection)

    def forked(self) -> None:
        """In a child: what it has of its parent's brokers are copies that nobody serves."""
        self._lock = threading.RLock()  # the other one may be held by a thread that is not here
        parent = os.getppid()
        self._made.clear()
        self._lent.clear()
        for connection in self._connections:
            connection.elsewhere = parent
        self._connections = WeakSet()


brokers = Brokers(names)
"""Those of this process."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=brokers.forked)


def broker(name: str = "") -> Broker:
    """The broker behind `minibroker://name`: to declare, to look, to serve it. Thread-safe.

    It is made at the first look at its name, by this or by a connection, and lives until `reset` or
    the end of the process. Raises NotAllowed in a child of the process that has it.
    """
    return brokers.find(name)


@contextmanager
def use(broker: BrokerT, name: str = "") -> Iterator[BrokerT]:
    """Put a broker of your own behind `minibroker://name` for as long as the context lasts.

    Connections that others hold by this name, in pools for instance, are closed when it begins and
    when it ends, so that they connect anew. The broker stays open. Contexts may be nested.

    Raises TypeError for what is no broker.
    """
    # A real one that stands for a broker of the tests skips the test when it is asked for this.
    if not callable(getattr(broker, "connect", None)):
        raise TypeError(f"use({broker!r}): a Broker is wanted")
    brokers.lend(name, broker)
    try:
        yield broker
    finally:
        brokers.take_back(name, broker)


def reset() -> None:
    """Close the brokers that the URLs have made, with all that is in them. Thread-safe.

    Their connections are closed, and connect to new and empty ones. One in `use` stays.
    """
    brokers.reset()
