"""What the routes act on: a broker under test, its server, and what a reset leaves there."""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import Callable, Iterable, Mapping
from itertools import count
from typing import TypeVar
from urllib.parse import quote

from ...clock import ManualClock
from ...common.advice import meant
from ...model.connection import Connection
from ...model.queues import BaseQueue
from ...model.users import GUEST, User
from ...model.vhost import VHost
from ...server import HostedServer, Server
from ...server.hosting import PATIENCE
from ..kit_broker import TestBroker
from ..kit_vhost import TestVHost
from ..snapshots import Snapshot
from .endpoint import HttpError

T = TypeVar("T")
FAR = 10 * 365 * 86_400_000
"""Milliseconds: what is due only then is the end of nothing that a test waits for."""


class Target:
    """A test broker as the routes use it. Thread-safe.

    Args:
        broker: the broker under test; `server` is among those that it hosts.
        server: who listens for clients.
        kept: virtual hosts that are there again after a reset.
        moved: called with the time, milliseconds since the epoch, whenever the clock was moved.
    """

    def __init__(
        self,
        broker: TestBroker,
        server: HostedServer,
        kept: Iterable[str] = (),
        moved: Callable[[int], None] | None = None,
    ) -> None:
        self.broker = broker
        self.server = server
        self.moved = moved
        self.snapshots: dict[str, Snapshot] = {}
        """What was saved, by name. A reset leaves it as it is."""
        self._kept = tuple(kept)
        self._numbers = count(1)

    # -- finding things; each raises HttpError with 404 and what there is

    def vhost(self, name: str) -> VHost:
        """The virtual host of this name."""
        return _look_up("virtual host", name, self.broker.vhosts)

    def at(self, name: str) -> TestVHost:
        """The same, with the questions of the test kit."""
        self.vhost(name)
        return self.broker.at(name)

    def queue(self, vhost: str, name: str) -> BaseQueue:
        """The queue of this name. Called under the broker's lock."""
        return _look_up("queue", name, self.vhost(vhost).queues, f" in virtual host {vhost!r}")

    def connection(self, name: str) -> Connection:
        """The connection of this name, or number. Called under the broker's lock."""
        connections = list(self.broker.model.connections())
        for each in connections:
            if name == str(number_of(each)):
                return each
        return _look_up("connection", name, {each.name: each for each in connections})

    def snapshot(self, name: str) -> Snapshot:
        """What was saved under this name."""
        return _look_up("snapshot", name, self.snapshots)

    # -- time

    def manual_clock(self) -> ManualClock:
        """The clock that a test moves. Raises HttpError with 409 where there is none."""
        clock = self.broker.clock
        if not isinstance(clock, ManualClock):
            raise HttpError(409, "the clock is the system's: start the broker with --clock manual")
        return clock

    @property
    def deadline(self) -> int | None:
        """When something falls due next, milliseconds since the epoch; None: nothing will."""
        deadline = self.broker.next_deadline()
        if deadline is None or deadline - self.broker.clock.now() > FAR:
            return None  # that of a handshake, which is as good as none
        return deadline

    def barrier(self) -> None:
        """Return when the server has read what clients have sent, and written what it has for them.

        As far as a turn of its loop goes: half a megabyte of each connection.
        """
        for _ in range(2):  # what is asked for in a turn comes before what is read in it
            self.server.ask(lambda _: None, PATIENCE)

    # -- virtual hosts

    def url(self, vhost: str, native: bool = False) -> str:
        """Where clients reach a virtual host, with the guest's password if there is a guest."""
        scheme, _, rest = (self.server.native_url if native else self.server.url).partition("://")
        login = "" if self.broker.users.by_name else f"{GUEST}:{GUEST}@"
        return f"{scheme}://{login}{rest}/{quote(vhost, safe='')}"

    def add_vhost(self, name: str) -> None:
        """Make a virtual host in which each user may do what it may do in "/".

        Raises PreconditionFailed for a name that is too long.
        """
        self.broker.add_vhost(name)
        for user in list(self.broker.users.by_name.values()):
            self._allow(user, name, "/")

    def _allow(self, user: User, vhost: str, place: str) -> None:
        """Let a user do in a virtual host what it may do, or might, in another place."""
        allowed = user.permissions.get(place)
        if allowed is not None:
            self.broker.set_permissions(
                user.name,
                vhost,
                configure=allowed.configure,
                write=allowed.write,
                read=allowed.read,
                topics=user.topics.get(place, ()),
            )

    def fresh_name(self) -> str:
        """The name of a virtual host that nobody has used."""
        while True:
            name = f"fresh-{next(self._numbers)}"
            if name not in self.broker.vhosts:
                return name

    def user(self) -> str:
        """Whose name a message is published in, if nobody says: the first user, or the guest."""
        return next(iter(self.broker.users.by_name), GUEST)

    def take_unused_faults(self, vhost: str | None = None) -> list[str]:
        """The faults that were asked for and never happened, each with what came nearest."""
        return [each.text for each in self.broker.faults.take_unused(vhost)]

    def reset(self) -> None:
        """Make the broker as it was at the start, but for its time: see `TestBroker.reset`."""
        users = [user.copy() for user in self.broker.users.by_name.values()]
        self.broker.reset()
        for name in self._kept:
            self.broker.add_vhost(name)
            for user in users:  # its permissions went with the virtual host
                self._allow(user, name, name)


def number_of(connection: Connection) -> int:
    """The number of a connection, which is in its name: connections are numbered as they come."""
    found = re.search(r"[0-9]+", connection.name)
    return 0 if found is None else int(found[0])


def _look_up(what: str, name: str, known: Mapping[str, T], where: str = "") -> T:
    found = known.get(name)
    if found is not None:
        return found
    names = sorted(known)
    hint = meant(name, names)
    raise HttpError(404, f"there is no {what} {name!r}{where}{hint}", {"known": names[:100]})


class BorrowedServer(HostedServer):
    """A server that somebody else runs and closes. Made in its loop, used from other threads."""

    def __init__(self, server: Server) -> None:  # it has no thread of its own to start
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()

    def close(self, timeout: float = PATIENCE) -> None:
        """Nothing: the loop and its server are somebody else's."""
