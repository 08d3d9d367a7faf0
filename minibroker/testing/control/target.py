"""The state that the routes act on: a test broker, its server, and data that survives a reset."""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import Callable, Iterable, Mapping
from itertools import count
from urllib.parse import quote

from ...clock import ManualClock
from ...common.advice import did_you_mean
from ...model.connection import Connection
from ...model.queues import BaseQueue
from ...model.users import GUEST, User
from ...model.vhost import VHost
from ...server import HostedServer, Server
from ...server.hosting import CLOSE_TIMEOUT
from ...snapshots import Snapshot
from ..kit_broker import TestBroker, TestVHost
from .endpoint import HttpError

DEADLINE_HORIZON_MS = 10 * 365 * 86_400_000
"""Deadlines further away than this many milliseconds are treated as no deadline."""


class Target:
    """A test broker with the helpers that the routes need. Thread-safe.

    Args:
        broker: The test broker.
        server: The server that accepts client connections, hosted by `broker`.
        initial_vhosts: Virtual hosts that are recreated after a reset.
        on_clock_advance: Called with the new time, in milliseconds since the epoch, whenever the
            clock is advanced.
    """

    def __init__(
        self,
        broker: TestBroker,
        server: HostedServer,
        initial_vhosts: Iterable[str] = (),
        on_clock_advance: Callable[[int], None] | None = None,
    ) -> None:
        self.broker = broker
        self.server = server
        self.on_clock_advance = on_clock_advance
        self.snapshots: dict[str, Snapshot] = {}
        """Saved snapshots by name. They survive a reset."""
        self._initial_vhosts = tuple(initial_vhosts)
        self._numbers = count(1)

    # -- Lookups; each raises HttpError 404 with the known names

    def vhost(self, name: str) -> VHost:
        """Return the virtual host with this name."""
        return _look_up("virtual host", name, self.broker.vhosts)

    def at(self, name: str) -> TestVHost:
        """Return the test kit's view of the virtual host with this name."""
        return self.broker.at(self.vhost(name).name)

    def queue(self, vhost: str, name: str) -> BaseQueue:
        """Return the queue with this name. The caller holds the broker's lock."""
        return _look_up("queue", name, self.vhost(vhost).queues, f" in virtual host {vhost!r}")

    def connection(self, name: str) -> Connection:
        """Return the connection with this name or number. The caller holds the broker's lock."""
        connections = list(self.broker._model.connections())
        for each in connections:
            if name == str(connection_number(each)):
                return each
        return _look_up("connection", name, {each.name: each for each in connections})

    def snapshot(self, name: str) -> Snapshot:
        """Return the snapshot saved under this name."""
        return _look_up("snapshot", name, self.snapshots)

    # -- Time

    def manual_clock(self) -> ManualClock:
        """Return the broker's manual clock. Raises `HttpError` 409 for the system clock."""
        clock = self.broker.clock
        if not isinstance(clock, ManualClock):
            raise HttpError(
                409, "cannot advance the system clock; start the broker with --clock manual"
            )
        return clock

    @property
    def deadline(self) -> int | None:
        """The time of the next timer in milliseconds since the epoch, or `None`."""
        deadline = self.broker._next_deadline()
        if deadline is None or deadline - self.broker.clock.now() > DEADLINE_HORIZON_MS:
            return None  # a handshake timeout, which effectively never expires
        return deadline

    def barrier(self) -> None:
        """Block until the server has read pending client data and written pending output.

        This covers one event-loop iteration, which reads up to half a megabyte per connection.
        """
        for _ in range(2):  # within an iteration, scheduled calls run before sockets are read
            self.server._call_in_loop(lambda _: None, CLOSE_TIMEOUT)

    # -- Virtual hosts

    def url(self, vhost: str, native: bool = False) -> str:
        """Return the URL of a virtual host, with the guest login if no users are defined."""
        scheme, _, rest = (self.server.native_url if native else self.server.url).partition("://")
        login = "" if self.broker.users.by_name else f"{GUEST}:{GUEST}@"
        return f"{scheme}://{login}{rest}/{quote(vhost, safe='')}"

    def add_vhost(self, name: str) -> None:
        """Create a virtual host in which every user has the same permissions as in `/`.

        Raises:
            PreconditionFailed: The name is too long.
        """
        self.broker.add_vhost(name)
        for user in list(self.broker.users.by_name.values()):
            self._copy_permissions(user, name, "/")

    def _copy_permissions(self, user: User, vhost: str, source_vhost: str) -> None:
        """Give a user the permissions in `vhost` that `user` lists for `source_vhost`, if any."""
        allowed = user.permissions.get(source_vhost)
        if allowed is not None:
            self.broker.set_permissions(
                user.name,
                vhost,
                configure=allowed.configure,
                write=allowed.write,
                read=allowed.read,
                topics=user.topics.get(source_vhost, ()),
            )

    def unused_vhost_name(self) -> str:
        """Return a virtual host name that has not been used yet."""
        while True:
            name = f"fresh-{next(self._numbers)}"
            if name not in self.broker.vhosts:
                return name

    def default_user(self) -> str:
        """Return the user that publishes when a request names none: the first user, or guest."""
        return next(iter(self.broker.users.by_name), GUEST)

    def reset(self) -> None:
        """Restore the broker's initial state, except for the time; see `TestBroker.reset`."""
        users = [user.copy() for user in self.broker.users.by_name.values()]
        try:
            self.broker.reset()
        finally:  # it reports an unused fault after its work
            for name in self._initial_vhosts:
                self.broker.add_vhost(name)
                for user in users:  # permissions were deleted with the virtual host
                    self._copy_permissions(user, name, name)


def connection_number(connection: Connection) -> int:
    """Return the sequence number that is part of a connection's name, or 0 if it has none."""
    found = re.search(r"[0-9]+", connection.name)
    return 0 if found is None else int(found[0])


def _look_up[T](kind: str, name: str, known: Mapping[str, T], where: str = "") -> T:
    found = known.get(name)
    if found is not None:
        return found
    names = sorted(known)
    hint = did_you_mean(name, names)
    raise HttpError(404, f"{kind} {name!r} does not exist{where}{hint}", {"known": names[:100]})


class BorrowedServer(HostedServer):
    """A `HostedServer` wrapper for a server that the caller runs and closes.

    Create it in the server's event loop, and use it from other threads.
    """

    def __init__(self, server: Server) -> None:  # no super().__init__(): that starts a thread
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()

    def close(self, timeout: float = CLOSE_TIMEOUT) -> None:
        """Do nothing, because the caller owns the event loop and the server."""
