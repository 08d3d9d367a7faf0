"""The test kit's one answer to "are the clients busy?".

`Activity` gives the reasons why they are. Each caller chooses the kinds of reason that count, and
how long to wait.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Flag, auto
from fnmatch import fnmatchcase
from types import FrameType

from ...model.broker_model import BrokerModel
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.naming import describe_channel, describe_connection, describe_consumer
from ...model.queues import BaseQueue, Entry
from ...model.vhost import VHost
from ...server import HostedServer
from ..formatting import samples
from ..watching import Recorder
from .threads import (
    StackPosition,
    busy_positions,
    has_no_other_threads,
    is_starting_up,
    running_callbacks,
    wait_until_idle,
)
from .unread_bytes import (
    external_connections,
    in_transit_to_servers,
    is_in_transit_to_clients,
    read_pending,
    received_by_clients,
    unread_by,
    unread_by_clients,
    wait_until_arrived,
)

THREAD_TIMEOUT = 0.05
"""Seconds for the other threads to become idle within one check."""
CALLBACK_SCANS = 3
"""The attempts to find a running callback. One may fall between two callbacks."""
KEEPS_CHANGING = "messages are circulating endlessly, or new activity keeps occurring"


class Busy(Flag):
    """A kind of reason why clients are busy."""

    THREADS = auto()
    """Another thread is using a CPU or is waiting for one."""
    START_UP = auto()
    """A framework would not notice the broker's close yet; see `libraries`."""
    UNACKED = auto()
    UNFINISHED = auto()
    """A transaction, a confirm, a fetch or an in-process auto-ack delivery is incomplete."""
    FAULTS = auto()
    """A fault is waiting for idle clients, or a restarted broker is still down."""
    RECONNECTS = auto()
    TASKS = auto()
    """A framework reports work of its own; see `Activity.customized`."""
    CALLBACKS = auto()
    """A callback is running in this process, and an auto-ack consumer has received a message."""
    OTHER_PROCESSES = auto()
    """A client whose threads cannot be inspected has an unacked delivery."""
    SENT_TO_CLIENTS = auto()
    UNREAD_BY_CLIENTS = auto()
    """A consumer in this process has not read the data that has arrived for it."""
    HANDLERS = auto()
    """A delivery is unacked, and a thread or task is running, or is sleeping in user code."""
    SENT_TO_BROKER = auto()
    UNREAD_BY_BROKER = auto()

    TO_BROKER = SENT_TO_BROKER | UNREAD_BY_BROKER
    SOCKETS = TO_BROKER | SENT_TO_CLIENTS | UNREAD_BY_CLIENTS


@dataclass(slots=True)
class Scope:
    """The reasons that count for one caller."""

    kinds: Busy
    vhosts: Callable[[], list[VHost]] | None = None
    """Returns the virtual hosts to check. The default is all of them."""
    counts: Callable[[Channel, Entry], bool] = lambda _channel, _entry: True
    """Selects the unacked deliveries that count."""
    connection: Connection | None = None
    """A connection whose unread data counts even if it has no consumer."""
    idle_positions: AbstractSet[StackPosition] = frozenset()
    """The places in user code at which a sleeping thread is not a handler."""
    thread_timeout: float = THREAD_TIMEOUT
    in_own_loop: bool = False
    """Whether the caller lets its event loop run, so that the callbacks in that loop count."""


class WatchedChannel(Channel):
    """A client's channel on a test broker. The broker's internal channels are plain ones."""

    __slots__ = ("worker_queue",)
    worker_queue: BaseQueue | None
    """The queue that a `Worker` reads on this channel, even while its consumer is paused."""


def belongs_to_worker(channel: Channel) -> bool:
    """Return whether a `Worker` reads a queue on this channel."""
    return isinstance(channel, WatchedChannel) and channel.worker_queue is not None


def matches_any(queue: str, patterns: Collection[str]) -> bool:
    """Return whether a queue name is among `patterns` or matches one of them as a glob."""
    return queue in patterns or any(fnmatchcase(queue, each) for each in patterns)


class Activity:
    """The activity of one broker's clients. Thread-safe.

    Do not hold the broker's lock while checking threads or sockets.
    """

    def __init__(self, model: BrokerModel, recorder: Recorder, servers: list[HostedServer]) -> None:
        self.model, self.recorder, self._lock = model, recorder, model.lock
        self.servers = servers
        """The broker's own list, which grows when a server starts."""
        self.fault_reasons: Callable[[Busy, list[VHost]], list[str]] = lambda _kinds, _vhosts: []
        """Returns the reasons that are due to faults. It is called with the lock held."""
        self.ignored_queues: dict[str, tuple[str, ...]] = {}
        """The patterns from `ignore_unacked`, by virtual host."""
        self._parked: list[Callable[[Entry], bool]] = []
        self._tasks: list[Callable[[], list[str]]] = []

    @contextmanager
    def customized(
        self, parked: Callable[[Entry], bool], tasks: Callable[[], list[str]]
    ) -> Iterator[None]:
        """Add the facts that only a framework has, within a `with` block.

        Args:
            parked: Returns true for unacked deliveries that are not being worked on.
            tasks: Describes the work that is in progress.
        """
        self._parked.append(parked)
        self._tasks.append(tasks)
        try:
            yield
        finally:
            self._parked.remove(parked)
            self._tasks.remove(tasks)

    def is_busy(self, scope: Scope) -> bool:
        """Return whether `reasons` has any. The cost does not grow with the deliveries."""
        return self.has_deliveries(scope) or any(self.reasons(scope))

    def reasons(self, scope: Scope) -> Iterator[str]:
        """Yield the reasons why clients are busy, checking each kind only when it is reached.

        A message moves on while the checks run, so they follow its route, and the result is only
        empty if nothing has changed in the meantime.
        """
        before, is_idle = self._progress(scope), True
        for check in (self._in_threads, self.in_broker, self._in_clients, self._in_sockets):
            for reason in check(scope):
                is_idle = False
                yield reason
        if is_idle and (any(self.in_broker(scope)) or self._progress(scope) != before):
            yield KEEPS_CHANGING

    def _progress(self, scope: Scope) -> tuple[int, int]:
        # The data that a client has read may have hidden more data in transit.
        reads = Busy.SENT_TO_CLIENTS in scope.kinds and received_by_clients(self.servers)
        return self.recorder.changes, reads

    def _in_threads(self, scope: Scope) -> Iterator[str]:
        if Busy.THREADS in scope.kinds and not wait_until_idle(scope.thread_timeout):
            yield "another thread is running"
        if Busy.START_UP in scope.kinds and is_starting_up():
            yield "a worker is starting"

    def in_broker(self, scope: Scope) -> list[str]:
        """Return the reasons that require no check of threads or sockets."""
        kinds = scope.kinds
        found: list[str] = []
        with self._lock:
            vhosts = self._vhosts(scope)
            if Busy.UNACKED in kinds:
                found += self.describe_unacked(self.held(scope))
            if Busy.UNFINISHED in kinds:
                found += (each for vhost in vhosts for each in describe_unfinished(vhost))
            found += self.fault_reasons(kinds, vhosts)
        if Busy.TASKS in kinds:
            found += (each for tasks in self._tasks for each in tasks())
        return found

    def _in_clients(self, scope: Scope) -> Iterator[str]:
        kinds, hosted = scope.kinds, self.servers
        if Busy.OTHER_PROCESSES in kinds:
            yield from self.describe_unacked(self.held_by_other_processes(scope))
        has_callbacks = Busy.CALLBACKS in kinds and self.may_run_callbacks(scope)
        if (has_callbacks or Busy.SENT_TO_CLIENTS in kinds) and is_in_transit_to_clients(hosted):
            yield "data is on its way to a client"
        if Busy.UNREAD_BY_CLIENTS in kinds:
            yield from self._unread_by_clients(scope)
        for frame in self._callbacks(scope) if has_callbacks else ():
            yield f"the callback {frame.f_code.co_qualname} is running"
        if Busy.HANDLERS in kinds and self.held(scope) and self._has_handler(scope):
            yield "a handler is working on a delivery"

    def _in_sockets(self, scope: Scope) -> Iterator[str]:
        if Busy.SENT_TO_BROKER in scope.kinds:
            yield from in_transit_to_servers(self.servers)
        if Busy.UNREAD_BY_BROKER in scope.kinds:
            yield from unread_by(self.servers)

    def _unread_by_clients(self, scope: Scope) -> list[str]:
        unread = unread_by_clients(self.servers)
        with self._lock:
            return [
                f"{describe_connection(each)} has not read its data yet"
                for each in unread
                if each is scope.connection or any(one.consumers for one in each.channels)
            ]

    def _has_handler(self, scope: Scope) -> bool:
        # A handler may have woken up just before its stack was inspected.
        is_sleeping = bool(busy_positions() - scope.idle_positions)
        return is_sleeping or not wait_until_idle(scope.thread_timeout)

    # -- pending client data

    def read_pending(self) -> None:
        """Let the servers read the data that clients have already sent, without waiting for
        threads.
        """
        if self.servers and not self.holds_lock():
            read_pending(self.servers)
            self.read_late_data()

    def read_late_data(self) -> None:
        """Let the servers read the data that was still on its way to their sockets."""
        this = threading.current_thread()
        servers = [each for each in self.servers if each._thread is not this]
        if wait_until_arrived(servers):
            read_pending(servers)

    def holds_lock(self) -> bool:
        """Return whether the calling thread holds the broker's lock."""
        try:
            self.recorder.activity.notify(0)  # raises unless this thread holds the lock
        except RuntimeError:
            return False
        return True

    # -- deliveries

    def _vhosts(self, scope: Scope) -> list[VHost]:
        return list(self.model.vhosts.values()) if scope.vhosts is None else scope.vhosts()

    def _connections(self, scope: Scope) -> Iterator[Connection]:
        return (each for vhost in self._vhosts(scope) for each in vhost.connections)

    def _unacked(self, scope: Scope) -> Iterator[tuple[Channel, Entry]]:
        for channel in (one for each in self._connections(scope) for one in each.channels):
            for entry in channel._unacked_entries():
                if scope.counts(channel, entry) and not self.is_parked(entry):
                    yield channel, entry
                    break

    def has_deliveries(self, scope: Scope) -> bool:
        """Return whether an unacked or undrained delivery is among the reasons."""
        with self._lock:
            if Busy.UNACKED in scope.kinds and any(self._unacked(scope)):
                return True
            waiting = map(any, map(undrained, self._connections(scope)))
            return Busy.UNFINISHED in scope.kinds and any(waiting)

    def held(self, scope: Scope) -> dict[Channel, Entry]:
        """Return the channels with unacked deliveries that count, each with one of them."""
        with self._lock:
            return dict(self._unacked(scope))

    def held_by_other_processes(self, scope: Scope) -> dict[Channel, Entry]:
        """Return the items of `held` whose clients are in other processes."""
        held = self.held(scope)
        outside = external_connections(self.servers) if held else ()
        return {each: entry for each, entry in held.items() if each.connection in outside}

    def describe_unacked(self, channels: Iterable[Channel]) -> list[str]:
        """Describe the unacked deliveries on these channels, one line per consumer and queue."""
        with self._lock:
            return [line for each in channels for line in describe_unacked(each, self.is_parked)]

    def is_parked(self, entry: Entry) -> bool:
        """Return whether a consumer holds a delivery on purpose."""
        ignored = self.ignored_queues.get(entry.queue.vhost.name)
        if ignored and matches_any(entry.queue.name, ignored):
            return True
        return any(parks(entry) for parks in self._parked)

    # -- callbacks

    def may_run_callbacks(self, scope: Scope) -> bool:
        """Return whether a consumer may be working without holding a delivery."""
        if not scope.in_own_loop and has_no_other_threads():
            return False
        with self._lock:
            return any(
                consumer.no_ack
                and (each.vhost.name, consumer.queue.name) in self.recorder.read
                and not matches_any(
                    consumer.queue.name, self.ignored_queues.get(each.vhost.name, ())
                )
                for each in self._connections(scope)
                for channel in each.channels
                for consumer in channel.consumers.values()
            )

    def _callbacks(self, scope: Scope) -> set[FrameType]:
        running = running_callbacks(scope.in_own_loop)
        for _ in range(1, CALLBACK_SCANS):
            if running:
                break
            is_idle = wait_until_idle(scope.thread_timeout)
            running = running_callbacks(scope.in_own_loop)
            if not is_idle:
                break
        return running


# -- descriptions of the messages in flight; call with the broker's lock held


def in_flight(vhost: VHost) -> Iterator[str]:
    """Describe everything that is in flight in a virtual host."""
    for channel in (one for each in vhost.connections for one in each.channels):
        yield from describe_unacked(channel, lambda _: False)
    yield from describe_unfinished(vhost)


def describe_unfinished(vhost: VHost) -> Iterator[str]:
    """Describe uncommitted publishes, pending fetches and undrained auto-ack deliveries."""
    for connection in vhost.connections:
        for channel in connection.channels:
            if channel._transaction is not None and channel._transaction.published:
                count = len(channel._transaction.published)
                yield f"{describe_channel(channel)} has not committed {count} publishes"
        yield from _describe_paused_workers(connection)
        if waiting := list(undrained(connection)):
            name = describe_connection(connection)
            bodies = samples([item.message.body for item in waiting])
            yield f"{len(waiting)} auto-ack deliveries for {name} have not been read yet{bodies}"


def _describe_paused_workers(connection: Connection) -> Iterator[str]:
    """Describe the messages that a `Worker` between two jobs is about to fetch."""
    for channel in connection.channels:
        queue = channel.worker_queue if isinstance(channel, WatchedChannel) else None
        if queue is None or channel.consumers or not queue.message_count:
            continue
        if not any(each._unacked for each in connection.channels):
            yield f"{describe_channel(channel)} has not fetched from queue {queue.name!r} yet"


def undrained(connection: Connection) -> Iterator[Entry]:
    """Yield the auto-ack deliveries that are still in a connection's delivery queue."""
    for item in list(connection.delivery_queue):  # a copy: the client pops items without the lock
        if isinstance(item, Entry) and item.consumer is not None and item.consumer.no_ack:
            yield item


def describe_unacked(channel: Channel, parked: Callable[[Entry], bool]) -> Iterator[str]:
    """Describe a channel's unacked deliveries, except for those that `parked` selects."""
    groups: dict[tuple[object, object], list[Entry]] = {}
    for entry in channel._unacked_entries():
        if not parked(entry):
            groups.setdefault((entry.consumer, entry.queue), []).append(entry)
    for entries in groups.values():
        consumer, queue = entries[0].consumer, entries[0].queue
        holder = describe_channel(channel) if consumer is None else describe_consumer(consumer)
        held = samples([each.message.body for each in entries])
        behind = f", {queue.message_count} more are ready" if queue.message_count else ""
        yield f"{holder} holds {len(entries)} unacked from queue {queue.name!r}{held}{behind}"
