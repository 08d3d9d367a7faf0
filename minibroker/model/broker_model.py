"""The root of the model: all virtual hosts of a broker and the rules that span them.

`BrokerModel` admits connections, deletes virtual hosts, and notifies connections when publishers
are blocked. `Broker` adds threads, a clock and storage to it. The client uses it without them for
backends such as Redis and SQS.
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
    """The virtual hosts and users of one broker. Not thread-safe: callers must hold `lock`.

    Args:
        now: Returns the time in milliseconds since the epoch. All deadlines use this clock.
        unique_name: Returns an unguessable name, for example for a server-named queue.
        lock: The broker lock. None if only one thread uses the model.
        profile: The RabbitMQ version to emulate.
        timers: The collection that holds the deadlines. None creates a new one.
        wall_clock: Returns the wall-clock time, if that differs from `now`.
        work_batch_size: Maximum number of entries that a queue processes at a time. The remainder
            is deferred to a timer that is due immediately.
        memory_limit: Bytes that the queues may hold before publishers are blocked.
        unblocked: A condition variable on `lock` that blocked publishers wait on. If None,
            publishers never wait.
        blocked_timeout: How long blocked publishers wait, in seconds. None waits indefinitely.
        wait_for_lock: Acquires the lock for a publish, get or ack when it is contended.
        on_error: Called with a description and the exception when a shared task fails. The broker
            continues.
    """

    def __init__(  # noqa: PLR0913 -- every dependency of the model is injected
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
        """Whether this is a forked child's copy of the parent's broker. Closing is then a no-op."""

        self.vhosts: dict[str, VHost] = {}
        self.users = Users()
        self.limits = Limits()
        """Limits across all virtual hosts."""
        self.default_queue_type: str | None = None
        """The default queue type for virtual hosts that do not set one."""
        self.parameters: Parameters = {}
        self.journal: Journal | None = None
        """The journal that persists durable state, once a data directory is open."""
        self.watcher: Watcher | None = None
        """The observer that is notified of every step of every message, if any."""
        self.commits = Commits(self.timers, now)
        self.publish_batch = PublishBatch()

        self.gate = Gate(self._tell_connections, failed, waiting, blocked_timeout, self._make_room)
        self.alarm = None if memory_limit is None else Alarm(memory_limit, self._memory_changed)
        self._told: str | None = None
        """The blocked reason last sent to connections. None means unblocked."""
        self._quiet = 0
        """The time before which no further `connection.blocked` is sent."""
        self._tell_later = self.timers.new(lambda _: self._tell_connections(self.gate.words))

        self.numbers = count(1)
        """The source of connection numbers."""
        self.churn = Churn()
        self.deaths: Counter[tuple[str, str, str | None]] = Counter()
        """Dropped and dead-lettered messages, counted by queue type, reason and dead-letter
        strategy. The strategy is None for a queue without a dead-letter exchange.
        """
        self.sizes = [0] * (len(SIZES) + 2)
        """Histogram of the body sizes received over TCP; see `count_size`."""

    # -- Virtual hosts

    def vhost(self, name: str) -> VHost:
        """Return the named virtual host, or raise `KeyError`."""
        try:
            return self.vhosts[name]
        except KeyError:
            raise KeyError(f"no vhost {name!r}") from None

    def add_vhost(self, name: str) -> VHost:
        """Create an empty virtual host, replacing any existing one of that name."""
        vhost = self.vhosts[name] = VHost(name, self)
        return vhost

    def remove_vhost(self, vhost: VHost, gone: ConnectionForced) -> None:
        """Delete a virtual host and its contents, and close its connections with `error`."""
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

    # -- Connections

    def admit(self, name: str, user: str, client_id: str | None = None) -> tuple[VHost, Access]:
        """Check a new connection and return its virtual host and access checks.

        Raises `NotAllowed` if the virtual host does not exist, the user has no access to it, or a
        connection limit is reached.
        """
        vhost = self.vhosts.get(name)
        if vhost is None:
            raise NotAllowed(f"vhost {name} not found")
        access = self.users.access(user, name, self.profile, client_id)
        check_connection_limits(vhost, user, self.users.connections(user))
        return vhost, access

    def connections(self) -> Iterator[Connection]:
        """Iterate over the connections of all virtual hosts."""
        for vhost in self.vhosts.values():
            yield from vhost.connections

    def stop_deliveries(self, connections: Iterable[Connection]) -> list[Connection]:
        """Stop deliveries to connections that are about to close together, and return them.

        Otherwise each connection would receive the messages requeued by the previous one: a quorum
        queue would count every such delivery, and auto-ack consumers would lose the messages.
        Acquires the lock.
        """
        with self.guard:
            ending = list(connections)
            for connection in ending:
                connection.stop_deliveries()
        return ending

    def close_connections(self, connections: Iterable[Connection], error: AMQPError) -> None:
        """Close several connections together, reporting `error` to their clients."""
        for connection in self.stop_deliveries(connections):
            connection.close(error)

    def leave_to_parent(self, guard: ParentsGuard) -> None:
        """Disable the model in a forked child, so that every call raises `BrokerElsewhere`.

        Pending deliveries are discarded, because the parent process delivers them.
        """
        self.elsewhere = True
        self.guard = guard
        for vhost in self.vhosts.values():
            vhost.guard = guard
        for connection in self.connections():
            connection.leave_to_parent(guard)

    # -- Flow control

    def _memory_changed(self, on: bool) -> None:
        alarm = self.alarm
        assert alarm is not None
        if on:
            self.gate.shut(
                MEMORY, lambda: f"the queues hold {alarm.used} bytes, the limit is {alarm.limit}"
            )
            if self.journal is not None:
                self.journal.committer.has_work()  # a commit may free memory
        else:
            self.gate.open(MEMORY)

    def _make_room(self) -> None:
        if self.journal is not None:
            self.journal.committer.make_room()

    def _tell_connections(self, words: str | None) -> None:
        """Send `Blocked(reason)` to all connections, or `Unblocked` if `reason` is None.

        Notifications are rate-limited to RabbitMQ's frequency; see `QUIET_PERIOD`.
        """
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
