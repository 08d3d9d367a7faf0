"""One broker without its threads, clock and disk: its virtual hosts, and the rules across them.

It admits connections, deletes virtual hosts, and tells all connections when publishers have to
wait. `Broker` puts the threads and the log around one; a client of another system has one alone.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import TYPE_CHECKING

from ..errors import AMQPError, ConnectionForced, NotAllowed
from ..events import Blocked, Unblocked
from .access import Access
from .alarm import Alarm
from .commits import Commits
from .connection import Connection
from .counts import SIZES, Churn
from .gate import MEMORY, QUIET, Gate
from .guard import Guard, NoGuard, ParentsGuard
from .limits import Limits, check_connection_limits
from .parameters import Parameters
from .profile import DEFAULT, Profile, get_profile
from .queues import Watcher
from .queues.stream import PublishBatch
from .timers import Timers
from .users import Users
from .vhost import VHost

if TYPE_CHECKING:
    from threading import Condition

    from ..storage.journal.journal import Journal


class BrokerModel:
    """The virtual hosts and users of one broker. Not thread-safe: whoever calls holds `guard`.

    Args:
        now: gives milliseconds since the epoch; by it everything falls due.
        unique: gives a name that nobody can guess.
        guard: the lock; None where one thread alone uses it.
        profile: which RabbitMQ version clients see.
        timers: where deadlines are set; None: in timers of its own.
        wall: gives the time of the wall clock, where that is another one than `now`.
        most: entries that a queue looks at in one go; the rest is due at once, as a timer.
        memory_limit: bytes that the queues may hold; above it publishers wait.
        waiting: a condition of `guard`, on which they wait; None: nobody does.
        blocked_timeout: seconds that they wait; None: for ever.
        wait_for_guard: how a publish, a get or an ack takes the lock when another thread has it.
        failed: is told what failed that serves everybody, and why: it goes on.
    """

    def __init__(  # noqa: PLR0913 -- all that the model is given from outside
        self,
        now: Callable[[], int],
        unique: Callable[[], str],
        guard: Guard | None = None,
        profile: str | Profile = DEFAULT,
        *,
        timers: Timers | None = None,
        wall: Callable[[], int] | None = None,
        most: int = sys.maxsize,
        memory_limit: int | None = None,
        waiting: Condition | None = None,
        blocked_timeout: float | None = None,
        wait_for_guard: Callable[[Guard], object] = lambda guard: guard.acquire(),
        failed: Callable[[str, BaseException], None] = lambda _what, _error: None,
    ) -> None:
        self.now = now
        self.unique = unique
        self.guard = NoGuard() if guard is None else guard
        self.profile = get_profile(profile)
        self.timers = Timers() if timers is None else timers
        self.wall = wall
        self.most = most
        self.wait_for_guard = wait_for_guard
        self.failed = failed
        self.elsewhere = False
        """Whether it is in the process that this one was forked from: closing does nothing."""

        self.vhosts: dict[str, VHost] = {}
        self.users = Users()
        self.limits = Limits()
        """How many there may be in all virtual hosts together."""
        self.default_queue_type: str | None = None
        """That of virtual hosts that name none."""
        self.parameters: Parameters = {}
        self.journal: Journal | None = None
        """Who keeps what has to outlive the process, once a log is open."""
        self.watcher: Watcher | None = None
        """Who wants to know what becomes of every message."""
        self.commits = Commits(self.timers, now)
        self.publish_batch = PublishBatch()

        self.gate = Gate(self._tell_connections, failed, waiting, blocked_timeout, self._make_room)
        self.alarm = None if memory_limit is None else Alarm(memory_limit, self._memory_changed)
        self._told: str | None = None
        """What connections were told last of the gate."""
        self._quiet = 0
        """Until when they are not told to wait."""
        self._tell_later = self.timers.new(lambda _: self._tell_connections(self.gate.words))

        self.numbers = count(1)
        """Those of connections."""
        self.churn = Churn()
        self.deaths: Counter[tuple[str, str, str | None]] = Counter()
        """Messages that queues gave up: the kind of the queue, the reason, and the strategy of
        dead-lettering, None without a dead-letter exchange."""
        self.sizes = [0] * (len(SIZES) + 2)
        """Of the bodies that came over sockets: see `count_size`."""

    # -- virtual hosts

    def vhost(self, name: str) -> VHost:
        """The virtual host of that name. Raises KeyError that names it."""
        try:
            return self.vhosts[name]
        except KeyError:
            raise KeyError(f"no vhost {name!r}") from None

    def add_vhost(self, name: str) -> VHost:
        """Make an empty virtual host, in place of one of that name."""
        vhost = self.vhosts[name] = VHost(name, self)
        return vhost

    def remove_vhost(self, vhost: VHost, gone: ConnectionForced) -> None:
        """Delete a virtual host with all that is in it; its connections are told `gone`."""
        self.close_connections(vhost.connections, gone)
        for queue in list(vhost.queues.values()):
            vhost.remove_queue(queue)
        for exchange in list(vhost.exchanges.values()):
            exchange.delete()
        del self.vhosts[vhost.name]
        for key in [key for key in self.parameters if key[0] == vhost.name]:
            del self.parameters[key]
        for user in self.users.by_name.values():
            user.permissions.pop(vhost.name, None)
            user.topics.pop(vhost.name, None)

    # -- connections

    def admit(self, name: str, user: str, client_id: str | None = None) -> tuple[VHost, Access]:
        """Where a new connection of a user goes, and what it may do there. Raises NotAllowed."""
        vhost = self.vhosts.get(name)
        if vhost is None:
            raise NotAllowed(f"vhost {name} not found")
        access = self.users.access(user, name, self.profile, client_id)
        check_connection_limits(vhost, user, self.users.connections(user))
        return vhost, access

    def connections(self) -> Iterator[Connection]:
        """Those of all virtual hosts."""
        for vhost in self.vhosts.values():
            yield from vhost.connections

    def stop_deliveries(self, connections: Iterable[Connection]) -> list[Connection]:
        """Deliver no more to connections that are to end together, and list them. Takes the lock.

        Else each gets what those before it give back: a quorum queue would count every time, and
        what needs no ack would be lost.
        """
        with self.guard:
            ending = list(connections)
            for connection in ending:
                connection.stop_deliveries()
        return ending

    def close_connections(self, connections: Iterable[Connection], error: AMQPError) -> None:
        """Close several connections together; their clients are told `error`."""
        for connection in self.stop_deliveries(connections):
            connection.close(error)

    def leave_to_parent(self, guard: ParentsGuard) -> None:
        """In a forked child: nothing here works any more, and every call says so.

        What lies in outboxes is delivered by the parent.
        """
        self.elsewhere = True
        self.guard = guard
        for vhost in self.vhosts.values():
            vhost.guard = guard
        for connection in self.connections():
            connection.leave_to_parent(guard)

    # -- publishers that have to wait

    def _memory_changed(self, on: bool) -> None:
        alarm = self.alarm
        assert alarm is not None
        if on:
            self.gate.shut(
                MEMORY, lambda: f"the queues hold {alarm.used} bytes, the limit is {alarm.limit}"
            )
            if self.journal is not None:
                self.journal.committer.has_work()  # a sync may make room
        else:
            self.gate.open(MEMORY)

    def _make_room(self) -> None:
        if self.journal is not None:
            self.journal.committer.make_room()

    def _tell_connections(self, words: str | None) -> None:
        """Why publishers wait, None for nothing any more; at most as often as RabbitMQ says it."""
        self._tell_later.clear()
        if words == self._told:
            return
        if words is None:
            self._quiet = self.now() + QUIET
        elif self.now() < self._quiet:
            self._tell_later.set(self._quiet)
            return
        self._told = words
        for connection in self.connections():
            connection.send(Unblocked() if words is None else Blocked(words))

    def _check(self) -> None:
        for vhost in self.vhosts.values():
            vhost._check()
        self.timers._check()
