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
from typing import TYPE_CHECKING, Any

from ..common.indexed_dict import IndexedDict
from ..errors import AMQPError, ConnectionForced, NotAllowed
from .access import Access, Authorize
from .alarm import MemoryAlarm, ProcessAlarm
from .client_errors import ClientErrors
from .commits import AtomicJobs
from .connection import Connection
from .events import Blocked, Unblocked
from .floating_tag import FloatingTag
from .flow_control import MEMORY, QUIET_PERIOD, FlowControl
from .journal import AbstractJournal
from .limits import Limits, check_connection_limits
from .locks import BrokerLock, InheritedLock, NullLock
from .observers import Observer
from .parameters import ParameterKey, vhost_of
from .profile import DEFAULT, Profile, get_profile
from .queues.stream import PublishBatch
from .statistics import SIZE_BUCKETS, Churn
from .timers import Timers
from .users import Users
from .vhost import VHost

if TYPE_CHECKING:
    from threading import Condition

    from ..jobs.requests import JobRequest
    from .overdue import OverdueMessages


class BrokerModel:
    """The virtual hosts and users of one broker. Not thread-safe: callers must hold `lock`.

    Args:
        now: Returns the time in milliseconds since the epoch. All deadlines use this clock.
        unique_name: Returns an unguessable name, for example for a server-named queue.
        lock: The broker lock. None if only one thread uses the model.
        profile: The RabbitMQ version to emulate.
        timers: The collection that holds the deadlines. None creates a new one.
        wall_clock: Returns the wall-clock time, if that differs from `now`.
        uptime: Returns the ID of the current boot and the milliseconds since it began, if known.
        work_batch_size: Maximum number of entries that a queue processes at a time. The remainder
            is deferred to a timer that is due immediately.
        memory_limit: Bytes that messages may use before publishers are blocked.
        unblocked: A condition variable on `lock` that blocked publishers wait on. If None,
            publishers never wait.
        blocked_timeout: How long blocked publishers wait, in seconds. None waits indefinitely.
        wait_for_lock: Acquires the lock for a publish, get or ack when it is contended.
        on_error: Called with a description and the exception when a shared task fails. The broker
            continues.
        on_warning: Called with a description of a condition that an operator should correct.
    """

    def __init__(  # noqa: PLR0913 -- every dependency of the model is injected
        self,
        now: Callable[[], int],
        unique_name: Callable[[], str],
        lock: BrokerLock | None = None,
        profile: str | Profile = DEFAULT,
        *,
        timers: Timers | None = None,
        wall_clock: Callable[[], int] | None = None,
        uptime: Callable[[], tuple[str, int] | None] = lambda: None,
        work_batch_size: int = sys.maxsize,
        memory_limit: int | None = None,
        unblocked: Condition | None = None,
        blocked_timeout: float | None = None,
        wait_for_lock: Callable[[BrokerLock], object] = lambda guard: guard.acquire(),
        on_error: Callable[[str, BaseException], None] = lambda _what, _error: None,
        on_warning: Callable[[str], None] = lambda _text: None,
    ) -> None:
        self.now = now
        self.unique_name = unique_name
        self.lock = NullLock() if lock is None else lock
        self.profile = get_profile(profile)
        self.timers = Timers() if timers is None else timers
        self.wall_clock = wall_clock
        self.uptime = uptime
        self.work_batch_size = work_batch_size
        self.wait_for_lock = wait_for_lock
        self.on_error = on_error
        self.on_warning = on_warning
        self.inherited_by_fork = False
        """Whether this is a forked child's copy of the parent's broker. Closing is then a no-op."""

        self.stands_in_for_rabbitmq = False
        """Whether this is a test broker, on which delays and timeouts must work as on RabbitMQ."""
        self.on_job_request: Callable[[str, JobRequest], None] = lambda _vhost, _request: None
        """Notifies a test broker of a job request. The lock is held."""

        self.floating_tag: FloatingTag | None = None
        """Set if the broker replaces an image that may be newer than its profile."""

        self.vhosts: dict[str, VHost] = {}
        self.users = Users()
        self.limits = Limits()
        """Limits across all virtual hosts."""
        self.default_queue_type: str | None = None
        """The default queue type for virtual hosts that do not set one."""
        self.parameters: IndexedDict[ParameterKey, Any] = IndexedDict()
        self.journal: AbstractJournal | None = None
        """The journal that persists durable state, once a data directory is open."""
        self.overdue: OverdueMessages | None = None
        """The messages that fell due while the data directory was closed, if any may be left."""
        self.directory_id = ""
        """A random name for the open data directory, if any; see `common.publish_roles`."""
        self.observer: Observer | None = None
        """The observer that is notified of every step of every message, if any."""
        self.atomic_jobs = AtomicJobs(self.timers, now)
        self.publish_batch = PublishBatch()

        self.flow_control = FlowControl(
            self._announce_blocked, on_error, unblocked, blocked_timeout, self._make_room
        )
        self.alarm = (
            None if memory_limit is None else MemoryAlarm(memory_limit, self._on_memory_alarm)
        )
        """The memory alarm, if there is a limit."""
        self.message_counter = self.alarm
        """The memory alarm if it counts messages, which a `ProcessAlarm` does not."""
        self._announced_reason: str | None = None
        """The blocked reason last sent to connections. None means unblocked."""
        self.on_next_block: Callable[[], None] | None = None
        """Called once, with the lock held, when publishers become blocked."""
        self._quiet_until = 0
        """The time before which no further `connection.blocked` is sent."""
        self._announce_timer = self.timers.new(
            lambda _: self._announce_blocked(self.flow_control.blocked_reason)
        )

        self.connection_numbers = count(1)
        """The source of connection numbers."""
        self.churn = Churn()
        self.client_errors = ClientErrors(wall_clock or now)
        self.deaths: Counter[tuple[str, str, str | None]] = Counter()
        """Dropped and dead-lettered messages, counted by queue type, reason and dead-letter
        strategy. The strategy is None for a queue without a dead-letter exchange.
        """
        self.size_histogram = [0] * (len(SIZE_BUCKETS) + 2)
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

    def remove_vhost(self, vhost: VHost, error: ConnectionForced) -> None:
        """Delete a virtual host and its contents, and close its connections with `error`."""
        self.close_connections(vhost.connections, error)
        for queue in list(vhost.queues.values()):
            vhost.remove_queue(queue)
        for exchange in list(vhost.exchanges.values()):
            exchange.delete()
        del self.vhosts[vhost.name]
        self.client_errors.forget(vhost.name)
        if self.observer is not None:
            self.observer.on_vhost_delete(vhost.name)
        self.parameters.remove_group(vhost_of, vhost.name)
        for user in self.users.by_name.values():
            user.permissions.pop(vhost.name, None)
            user.topics.pop(vhost.name, None)

    # -- Connections

    def admit(
        self, name: str, user: str, client_id: str | None = None, authorize: Authorize | None = None
    ) -> tuple[VHost, Access]:
        """Check a new connection and return its virtual host and access checks.

        `authorize` replaces the permissions of the broker's own users.

        Raises `NotAllowed` if the virtual host does not exist, the user has no access to it, or a
        connection limit is reached.
        """
        vhost = self.vhosts.get(name)
        if vhost is None:
            raise NotAllowed(f"vhost {name} not found")
        if authorize is None:
            access = self.users.access(user, name, self.profile, client_id)
        else:
            access = authorize(name, client_id)
        check_connection_limits(vhost, user, self.users.max_connections(user))
        return vhost, access

    def apply_permissions(self, name: str, vhost: str) -> None:
        """Apply a user's changed permissions to open connections (semantics.md 23).

        An in-process connection that was opened before the broker had users keeps full access.
        """
        user = self.users.get(name)
        permissions, topics = user.permissions.get(vhost), user.topics.get(vhost, ())
        for connection in self.vhosts[vhost].connections:
            is_trusted = connection._server_connection is None and not connection.access.restricted
            if connection.user != name or is_trusted or connection.access.is_external:
                continue
            client_id = connection._client_id
            connection.access = Access(name, vhost, self.profile, permissions, topics, client_id)
            for channel in connection.channels:
                channel._clear_access_caches()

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
        with self.lock:
            ending = list(connections)
            for connection in ending:
                connection._stop_deliveries()
        return ending

    def close_connections(self, connections: Iterable[Connection], error: AMQPError) -> None:
        """Close several connections together, reporting `error` to their clients."""
        for connection in self.stop_deliveries(connections):
            connection.close(error)

    def disable_after_fork(self, lock: InheritedLock) -> None:
        """Disable the model in a forked child, so that every call raises `BrokerElsewhere`.

        Pending deliveries are discarded, because the parent process delivers them.
        """
        self.inherited_by_fork = True
        self.lock = lock
        for vhost in self.vhosts.values():
            vhost.lock = lock
        for connection in self.connections():
            connection._disable_after_fork(lock)

    # -- Flow control

    def limit_process(self, limit: int, ceiling: int) -> ProcessAlarm:
        """Set and return a `ProcessAlarm`. Call this before clients connect."""
        assert self.alarm is None, "the broker has a memory limit already"
        self.alarm = ProcessAlarm(limit, self._on_memory_alarm, ceiling=ceiling)
        return self.alarm

    def _on_memory_alarm(self, active: bool) -> None:
        alarm = self.alarm
        assert alarm is not None
        if active:
            self.flow_control.block(MEMORY, alarm.describe)
            if self.journal is not None:
                self.journal.committer.notify_work()  # a commit may free memory
        else:
            self.flow_control.unblock(MEMORY)

    def _make_room(self) -> None:
        if self.journal is not None:
            self.journal.committer.commit_to_unblock()

    def _announce_blocked(self, reason: str | None) -> None:
        """Send `Blocked(reason)` to all connections, or `Unblocked` if `reason` is None.

        Notifications are rate-limited to RabbitMQ's frequency; see `QUIET_PERIOD`.
        """
        self._announce_timer.clear()
        if reason is not None and (callback := self.on_next_block) is not None:
            self.on_next_block = None
            callback()
        if reason == self._announced_reason:
            return
        if reason is None:
            self._quiet_until = self.now() + QUIET_PERIOD
        elif self.now() < self._quiet_until:
            self._announce_timer.set(self._quiet_until)
            return
        self._announced_reason = reason
        for connection in self.connections():
            connection._send(Unblocked() if reason is None else Blocked(reason))
