"""One connection to a backend: its topology, outgoing messages and leases.

Publishes, acks and requeues are collected and then sent together by `flush`. Puts are sent first,
so a dead-lettered message is stored in its new queue before it is deleted from the old one.

`wait` leases as many messages as the consumers have credit for. It blocks in the backend if the
backend can wake it, and polls otherwise. A separate thread (`renewer`) renews the leases.
"""

from __future__ import annotations

import logging
import secrets
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple, TypeVar

from minibroker.errors import AMQPError, ConnectionForced, PreconditionFailed
from minibroker.model.broker_model import BrokerModel
from minibroker.model.channel import Channel
from minibroker.model.connection import Connection
from minibroker.model.events import Confirmed
from minibroker.model.locks import BrokerLock, InheritedLock
from minibroker.model.message import Message
from minibroker.model.queues import Entry

from ...transport.renamed import implemented_name
from .batched_gets import BatchedGets
from .dead_letters import PendingDeadLetter, handle_refusals
from .driver import (
    AckWriter,
    CountingTopologyStore,
    Driver,
    DriverError,
    Interruptible,
    Leased,
    Outgoing,
    PolledTopologyStore,
    Put,
    Refused,
    SupportsAbandon,
    SupportsQueueLocation,
    TopologyStore,
)
from .expiry import sweep
from .ownership import Ownership
from .priority_levels import lease_by_levels
from .queue import RemoteEntry, RemoteQueue
from .registration import Registration
from .renewer import BATCH_DELAY, LeaseRenewer
from .shared import group_by, wall_clock
from .vhost import PROFILE, RemoteVHost

T = TypeVar("T")
logger = logging.getLogger("minibroker_client.remote.remote_connection")
TOPOLOGY_REFRESH_INTERVAL = 1.0
"""Seconds between a consumer's topology refreshes, unless `Features.refresh` is set."""
REQUEUE_BATCH_TIMEOUT = 1.0
"""Maximum seconds to defer requeues so that a consumer's messages are requeued together."""
CLOSE_TIMEOUT = 2.0
"""Seconds that closing waits for threads that are blocked in `lease`."""
CANCEL_TIMEOUT = 10.0
"""Seconds that cancelling a consumer waits for another thread's fetch to finish."""
MIN_POLL_INTERVAL, MAX_POLL_INTERVAL = 0.005, 0.25
"""The range of the polling interval, in seconds, for backends that cannot block. It doubles while
no message arrives.
"""
_inherited: list[Driver] = []
"""Drivers inherited from the parent process. They stay referenced, because a library may close the
parent's connection when its client is garbage-collected.
"""


class Phase(Enum):
    """The shutdown phase of a connection. `closed` separately tracks its channels."""

    OPEN = auto()
    CLOSE_REQUESTED = auto()
    """A signal handler has called `close`, which runs once the interrupted call has finished."""
    CLOSING = auto()
    """No new lease is started."""
    ENDED = auto()
    """The driver is closed."""


class PendingPublish(NamedTuple):
    """An unsent publish. Its outgoing messages are `pending_puts[first:end]`."""

    channel: Channel
    number: int
    """The publish sequence number for the confirm, or 0 without confirms."""
    first: int
    end: int


class RemoteConnection(Connection):
    """A connection of the broker's model whose queues are stored in a backend. Thread-safe.

    Only one thread at a time may drain it.
    """

    vhost: RemoteVHost

    def __init__(self, driver: Driver, vhost: str) -> None:
        self.driver = driver
        self._topology_name = implemented_name(driver, "topology")
        lock = threading.RLock()
        self.lock: BrokerLock = lock
        # Not the broker's `SystemClock`, which skips time spent suspended: other clients read these
        # timestamps.
        model = BrokerModel(wall_clock, partial(secrets.token_urlsafe, 16), lock, PROFILE)
        super().__init__(RemoteVHost(vhost, model, self))
        self.vhost.connections.add(self)
        self.renewer = LeaseRenewer(self)
        self.registration = Registration(self)
        self.ownership = Ownership(self)
        self.held: dict[int, RemoteEntry] = {}
        """The leased and unsettled entries, keyed by the `id()` of their lease."""
        self.pending_puts: list[Outgoing] = []
        """The messages that the next `flush` stores."""
        self.pending_dead_letters: list[PendingDeadLetter] = []
        """The dead letters among `pending_puts`."""
        self.pending_acks: list[Leased] = []
        """The leases that the next `flush` acks."""
        self.pending_requeues: list[Leased] = []
        """The leases that the next `flush` requeues."""
        self.abandoned: list[Leased] = []
        """The leases that were held when the connection to the backend was lost."""
        self.version: object = None
        """The version of the cached topology."""
        self._refreshed_at = 0.0
        self._busy_threads: list[int] = []
        """The threads that are currently in a driver call or in `wait`."""
        self._write_ack = driver.write_ack if isinstance(driver, AckWriter) else driver.ack
        self._queue_location = (
            driver.queue_location if isinstance(driver, SupportsQueueLocation) else str
        )
        self.pending_publishes: list[PendingPublish] = []
        self.more_follows: bool | None = None
        """Whether another publish or ack follows immediately and can share a batch; `None` if
        unknown.
        """
        self._put_at = float("-inf")
        self._defer_requeues_until = float("-inf")
        self.lost_acks = 0
        """The number of acks whose lease turned out to be lost."""
        self._changed = threading.Condition(lock)
        self._poll_interval = MIN_POLL_INTERVAL
        self._leasing_threads: list[int] = []
        """The threads that are currently in `Driver.lease`."""
        self._fetching: dict[object, int] = {}
        """The thread of each `fetch` call whose messages have not been delivered yet."""
        self.batched_gets: BatchedGets | None = None
        """The active batch of `get` calls, if any."""
        self.has_fetch_thread = False
        """Whether one thread fetches messages while another thread dispatches them."""
        self._lease_interrupted = False
        """Whether an exception interrupted `lease`, which may have left untracked leases behind."""
        self._phase = Phase.OPEN

    # -- Driver calls and topology

    @property
    def topology(self) -> TopologyStore:
        """The driver's topology store."""
        store: TopologyStore = getattr(self.driver, self._topology_name)
        return store

    def call_driver(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a driver method. On `DriverError`, close the connection and raise `AMQPError`."""
        thread = threading.get_ident()
        self._busy_threads.append(thread)
        try:
            return function(*arguments)
        except DriverError as error:
            raise self.on_backend_lost(error) from error
        except Exception as error:
            if not self.closed:
                raise
            # Another thread closed the connection, and libraries then raise arbitrary errors.
            raise self.close_reason() from error
        finally:
            self._leave_call(thread)

    def close_reason(self) -> AMQPError:
        """Return the error that explains why the connection is closed."""
        return self.error or ConnectionForced("the connection is closed")

    def _leave_call(self, thread: int) -> None:
        """Mark a thread's driver call or wait as finished, and run a deferred `close`."""
        self._busy_threads.remove(thread)
        if self._phase is Phase.CLOSE_REQUESTED and thread not in self._busy_threads:
            self.close()

    def on_backend_lost(self, error: Exception) -> AMQPError:
        """Close the connection without further backend calls, and return the error to raise."""
        failure = ConnectionForced(str(error))
        with self.lock:
            self.vhost.local_only = True  # remove exclusive queues locally only
            if not self.closed:
                self.abandoned = [entry.lease for entry in self.held.values() if not entry.lost]
            self.pending_puts, self.pending_acks, self.pending_requeues = [], [], []
            self.ownership.release()
            self.close(failure)
        return self.error or failure

    def topology_is_stale(self) -> bool:
        """Return whether the cached topology is due for a refresh."""
        age = time.monotonic() - self._refreshed_at
        return age >= (self.driver.features.refresh or TOPOLOGY_REFRESH_INTERVAL)

    def refresh(self, force: bool = False) -> None:
        """Reload the topology if it has changed. Without `force`, skip this if checked recently."""
        if not force and not self.topology_is_stale():
            return
        with self.lock:
            store = self.topology
            if not force and isinstance(store, PolledTopologyStore):
                version = self.call_driver(store.poll_version)
            else:
                version = self.call_driver(store.version)
            if self.pending_puts and version != self.version:
                self.flush()  # routed with the old topology; `_flush_puts` adds the missing queues
            if version is None or version != self.version:
                self.load_topology(version)
            self._refreshed_at = time.monotonic()

    def load_topology(self, version: object) -> None:
        """Load the topology from the backend. `version` must have been read before this call."""
        self.vhost.apply_topology(self.call_driver(self.topology.load))
        self.version = version

    def remove_abandoned_queues(self) -> None:
        """Delete the exclusive queues of dead clients."""
        with self.lock:
            if not self.closed and self._phase is Phase.OPEN:
                self.ownership.remove_abandoned_queues()

    def record_own_change(self) -> None:
        """Advance the cached version after this connection's own change, to avoid a reload."""
        store = self.topology
        if self.version is not None and isinstance(store, CountingTopologyStore):
            self.version = store.next_version(self.version)

    def routes(self, message: Message) -> tuple[Any, ...]:
        """Return the queues that a message routes to in the cached topology, without side effects.

        A delayed exchange that would hold the message counts as a destination.
        """
        exchange = self.vhost.exchanges.get(message.exchange)
        if exchange is None:
            return ()
        route = self.vhost.router.plan(exchange, message)
        return route.queues or route.holders

    # -- Callbacks from the queues

    def schedule_requeue(self, entries: Iterable[Entry]) -> None:
        """Schedule entries to be requeued by the next `flush`."""
        for entry in entries:
            assert isinstance(entry, RemoteEntry)
            if self.held.pop(id(entry.lease), None) is not None and not entry.lost:
                self.pending_requeues.append(entry.lease)

    def on_enqueue(self, entry: Entry) -> None:
        """Do nothing: a published message is stored in the backend."""

    def on_deliver(self, entry: Entry) -> None:
        """Do nothing: the entry has been tracked since it was leased."""

    def on_remove(self, entry: Entry) -> None:
        """Schedule an entry to be acked by the next `flush`."""
        assert isinstance(entry, RemoteEntry)
        if self.held.pop(id(entry.lease), None) is not None and not entry.lost:
            self.pending_acks.append(entry.lease)

    def defer_requeues(self, more: bool) -> None:
        """Hold back requeues while `more` are expected, so that one call keeps their order."""
        self._defer_requeues_until = (
            time.monotonic() + REQUEUE_BATCH_TIMEOUT if more else float("-inf")
        )

    # -- Flushing

    @property
    def has_pending(self) -> bool:
        """Whether any puts, acks or requeues are waiting to be sent."""
        return bool(self.pending_puts or self.pending_acks or self.pending_requeues)

    @property
    def published_recently(self) -> bool:
        """Whether the last put was less than `BATCH_DELAY` seconds ago.

        After a longer pause, the backend may have become unreachable. The next publish is then sent
        immediately, so that it detects the failure.
        """
        return time.monotonic() - self._put_at < BATCH_DELAY

    def has_work(self) -> bool:
        """Return whether the renewer has anything to renew or pending operations to send."""
        return bool(self.held) or self.has_pending or self.registration.needs_renewal

    def flush_and_renew(self) -> None:
        """Run one renewer cycle: send pending operations, and renew leases and registry records."""
        if self.has_pending:
            self.flush_or_log()
        self.renew()
        with self.lock:
            if not self.closed:
                self.registration.renew()

    def flush_or_log(self) -> None:
        """Flush outside an application call. On failure, log how many publishes may be lost."""
        unconfirmed = sum(each.number > 0 for each in self.pending_publishes)
        try:
            self.flush()
        except AMQPError:
            if unconfirmed:
                text = "%d published messages were not confirmed and may be lost"
                logger.exception(text, unconfirmed)
            raise

    def flush(self) -> None:
        """Send pending puts, acks and requeues.

        If the backend rejects a message, its publisher receives a nack in confirm mode. For a
        rejected dead letter, see `dead_letters`.

        Raises:
            PreconditionFailed: The backend rejected a message that was published without confirms.
            AMQPError: The connection to the backend was lost.
        """
        with self.lock:
            if self.closed:
                return
            refused = self._flush_puts() if self.pending_puts else []
            if self.pending_acks:
                settled, self.pending_acks = self.pending_acks, []
                # Wait for the reply if no lease remains: no later call may report a lost lease.
                ack = self._write_ack if self.held else self.driver.ack
                self.mark_lost(self.call_driver(ack, settled))
            if self.pending_requeues and time.monotonic() > self._defer_requeues_until:
                self._flush_requeues()
            if refused:
                raise PreconditionFailed(refused[0].reason)

    def _flush_requeues(self) -> None:
        returned, self.pending_requeues = self.pending_requeues, []
        try:
            self.call_driver(self.driver.nack, returned)
        except AMQPError:
            raise
        except BaseException:  # interrupted: the next flush retries
            self.pending_requeues[:0] = returned
            raise

    def _flush_puts(self) -> list[Refused]:
        """Send the pending messages to the backend, and ack or nack those published in confirm
        mode.

        Return the rejections of the other publishes.
        """
        puts, self.pending_puts = self.pending_puts, []
        publishes, self.pending_publishes = self.pending_publishes, []
        letters, self.pending_dead_letters = self.pending_dead_letters, []
        try:
            answer = self.call_driver(self.driver.put, puts)
        except AMQPError:
            raise
        except BaseException:  # interrupted: it is unknown which messages were stored
            if letters or any(each.number for each in publishes):
                self._restore_pending_puts(puts, publishes)
                self.pending_dead_letters[:0] = letters
            raise
        self._put_at = time.monotonic()
        self._put_into_new_queues(puts, answer)
        refused_by_index = {each.place: each for each in answer.refused}
        refused: list[Refused] = []
        for each in publishes:
            rejections = [
                refused_by_index.pop(index)
                for index in range(each.first, each.end)
                if index in refused_by_index
            ]
            if each.number:
                self.send(Confirmed(each.channel, each.number, False, not rejections))
            else:
                refused += rejections
        if refused_by_index:
            by_put = {id(puts[index]): each for index, each in refused_by_index.items()}
            handle_refusals(self, letters, by_put)
        return refused

    def _restore_pending_puts(self, puts: list[Outgoing], publishes: list[PendingPublish]) -> None:
        """Put a failed batch back in front of newer publishes, for the next `flush` to retry."""
        count = len(puts)
        since = [
            PendingPublish(*each[:2], each.first + count, each.end + count)
            for each in self.pending_publishes
        ]
        self.pending_publishes = [*publishes, *since]
        self.pending_puts[:0] = puts

    def _put_into_new_queues(self, puts: list[Outgoing], answer: Put) -> None:
        """Also store the messages in queues that other clients have bound since the last refresh.

        Rejections by these queues are added to `answer`.
        """
        refused = answer.refused
        indexes = {id(each.message): index for index, each in enumerate(puts)}
        missing = puts
        stored: set[tuple[int, str]] = set()
        while answer.version is not None and answer.version != self.version:
            # Before reloading: a queue may have been recreated with another location or levels.
            stored |= {(id(each.message), self._queue_location(each.queue)) for each in missing}
            self.load_topology(answer.version)
            missing = [
                queue.outgoing(each.message, each.delay)
                for each in map(puts.__getitem__, indexes.values())
                for queue in self.routes(each.message)
                if isinstance(queue, RemoteQueue)
                and stored.isdisjoint(
                    (id(each.message), self._queue_location(at)) for at in queue.levels
                )
            ]
            if not missing:
                return
            answer = self.call_driver(self.driver.put, missing)
            refused += [
                each._replace(place=indexes[id(missing[each.place].message)])
                for each in answer.refused
            ]

    # -- Lost leases

    def mark_lost(self, lost: list[Leased]) -> None:
        """Mark leases as lost, so that settling them has no effect."""
        for each in lost:
            if (entry := self.held.get(id(each))) is not None:
                entry.lost = True
            else:  # already settled
                self.lost_acks += 1

    def take_lost_acks(self) -> int:
        """Return and reset the number of acks whose lease turned out to be lost."""
        with self.lock:
            count, self.lost_acks = self.lost_acks, 0
            return count

    def requeue_leases_of(self, lost: RemoteConnection) -> None:
        """Requeue the messages that a lost connection had leased, without waiting for expiry."""
        self.refresh(True)
        with self.lock:
            leases, lost.abandoned = lost.abandoned, []
            self.pending_requeues += leases
        self.flush()

    # -- Requests from the queues

    def take(self, queue: RemoteQueue, limit: int) -> list[RemoteEntry]:
        """Lease up to `limit` ready messages from a queue, without waiting."""
        self.flush()
        leased = self.lease({queue: limit}, 0.0)
        # The driver may return more if another thread is leasing at the same time.
        self.schedule_requeue(leased[limit:])
        return leased[:limit]

    # -- Waiting for deliveries

    def wait(self, timeout: float | None = None) -> None:
        """Block until a delivery or event is queued. A `timeout` of `None` waits indefinitely.

        Raises:
            TimeoutError: The timeout expired first.
            ConnectionForced: The connection is closed.
        """
        thread = threading.get_ident()
        self._busy_threads.append(thread)
        try:
            self._fetch_until_event(timeout)
        finally:
            self._leave_call(thread)

    def wait_until(
        self, condition: Callable[[], bool], seconds: float, *, may_commit: bool = True
    ) -> None:
        """Flush pending publishes so that they are confirmed, regardless of `may_commit`.

        If `condition` is still false, sleep once for at most `seconds`, or raise the close reason
        if the connection is closed.
        """
        self.flush()
        if not condition():  # another thread is dispatching the confirms
            if self.closed:
                raise self.close_reason()
            time.sleep(min(seconds, MIN_POLL_INTERVAL))

    def _fetch_until_event(self, timeout: float | None) -> None:
        end = None if timeout is None else time.monotonic() + timeout
        longest = self.driver.features.longest_wait
        timed_out = False
        while True:
            self.flush()
            if self._phase is Phase.CLOSE_REQUESTED:
                raise self.close_reason()
            if self.delivery_queue:
                return
            if self.closed:
                raise self.close_reason()
            if timed_out:
                raise TimeoutError(f"nothing arrived within {timeout} seconds")
            left = longest if end is None else min(end - time.monotonic(), longest)
            found = self.fetch(max(left, 0.0))
            # The fetched messages may all have expired, so also check the ones behind them.
            timed_out = not found and end is not None and time.monotonic() >= end

    def fetch(self, wait: float) -> bool:
        """Lease as many messages as consumers have credit for, and return whether there were any.

        Waits up to `wait` seconds for the first message.
        """
        if self.has_consumers:  # a publish-only connection refreshes when it publishes
            self.refresh()
            if self.ownership.is_check_due():
                self.remove_abandoned_queues()
            wait = min(wait, sweep(self.vhost.expiring))
        with self.lock:
            if self._phase is Phase.CLOSING:  # another thread is closing, and notifies when done
                self._changed.wait_for(lambda: self.closed, CLOSE_TIMEOUT)
                return False
            wanted = self._demand()
            if not wanted:
                self._wait_for_credit(wait)
                return False
            this = object()
            self._fetching[this] = threading.get_ident()
        wakes = self.driver.features.wake_up
        try:
            entries = self.lease(wanted, wait if wakes and self._phase is Phase.OPEN else 0.0)
            self._deliver(entries)
        finally:
            with self.lock:
                del self._fetching[this]
                self._changed.notify_all()
        if entries:
            self._poll_interval = MIN_POLL_INTERVAL
        elif wait and not wakes:
            time.sleep(min(self._poll_interval, wait))
            self._poll_interval = min(self._poll_interval * 2, MAX_POLL_INTERVAL)
        return bool(entries)

    def _deliver(self, entries: list[RemoteEntry]) -> None:
        """Deliver leased entries to consumers, and requeue them if no consumer is left."""
        with self.lock:
            for mine in group_by(entries, attrgetter("queue")).values():
                mine[0].queue.deliver_leased(mine)
        # auto-ack consumers get a message only after it is deleted
        if self.pending_acks or self.pending_requeues:
            self.flush()

    def wait_for_fetches(self) -> None:
        """After a cancel, wait until fetches in other threads have requeued their messages."""
        thread = threading.get_ident()
        with self.lock:
            # Fetches that start later already exclude the cancelled consumer.
            others = {each for each, by in self._fetching.items() if by != thread}
            self._changed.wait_for(
                lambda: self.closed or others.isdisjoint(self._fetching), CANCEL_TIMEOUT
            )

    @property
    def has_consumers(self) -> bool:
        """Whether any channel has a consumer."""
        return any(channel.consumers for channel in self.channels)

    def _wait_for_credit(self, wait: float) -> None:
        """Wait up to `wait` seconds for another thread to give a consumer credit."""
        if wait and (self.has_fetch_thread or not self.delivery_queue) and not self.closed:
            self.needs_wakeup = True
            self._changed.wait(wait)
            self.needs_wakeup = False

    def _wake_owner(self) -> None:
        self._changed.notify_all()

    def notify_credit(self) -> None:
        """Wake a thread that is waiting for consumer credit."""
        if self.needs_wakeup:
            with self.lock:
                self._changed.notify_all()

    def _demand(self) -> dict[RemoteQueue, int]:
        """Return the number of messages that local consumers can accept from each queue."""
        queues = {
            consumer.queue: None
            for channel in self.channels
            for consumer in channel.consumers.values()
        }
        wanted = {queue: queue.demand for queue in queues if isinstance(queue, RemoteQueue)}
        return {queue: limit for queue, limit in wanted.items() if limit > 0}

    # -- Leases

    def lease(self, wanted: dict[RemoteQueue, int], wait: float) -> list[RemoteEntry]:
        """Lease messages as in `Driver.lease`, and return them as tracked entries."""
        begun = time.monotonic()
        thread = threading.get_ident()
        self._leasing_threads.append(thread)
        try:
            leased = self.call_driver(lease_by_levels, self.driver, wanted, wait)
            deadline = (time.monotonic() if wait else begun) + self.driver.lease_seconds
            return self.track_leases(leased, wanted, deadline) if leased else []
        except BaseException:
            self._lease_interrupted = True
            raise
        finally:
            self._leasing_threads.remove(thread)
            if self.closed:  # closed during the call
                self._close_driver()
            elif self._phase is Phase.CLOSING:
                with self.lock:
                    self._changed.notify_all()

    def track_leases(
        self, leased: list[Leased], wanted: Iterable[RemoteQueue], deadline: float
    ) -> list[RemoteEntry]:
        """Create entries for new leases. Requeue messages that are not due or have no queue."""
        entries: list[RemoteEntry] = []
        queues = {level: queue for queue in wanted for level in queue.levels}
        with self.lock:
            if self.closed:
                with suppress(DriverError):
                    self.driver.nack(leased)
                return []
            now = self.vhost.now()
            for each in leased:
                queue = queues.get(each.queue)
                if each.due is not None and each.due > now:
                    self.call_driver(self.driver.nack, [each], each.due - now)
                elif queue is not None and not queue.deleted and not self.closed:
                    entry = RemoteEntry(queue, each, deadline)
                    self.held[id(each)] = entry
                    entries.append(entry)
                else:
                    self.pending_requeues.append(each)
        self.renewer.ensure_running()
        return entries

    def renew(self) -> None:
        """Renew the leases that have used a third of their duration."""
        third = self.driver.lease_seconds / 3
        begun = time.monotonic()
        with self.lock:
            due = [entry for entry in self.held.values() if entry.deadline - begun < 2 * third]
        if not due:
            return
        lost = self.call_driver(self.driver.renew, [entry.lease for entry in due])
        with self.lock:
            # Ignore leases that were settled during the call.
            self.mark_lost([each for each in lost if id(each) in self.held])
            for entry in due:
                if not entry.lost:
                    entry.deadline = begun + self.driver.lease_seconds

    # -- Closing

    def close(self, error: AMQPError | None = None) -> None:
        """Close all channels, requeue unacked messages, and delete exclusive queues.

        Never raises: if the backend is unreachable, messages are redelivered when their leases
        expire. If a signal handler calls this while its thread is in `wait` or `call_driver`, the
        connection closes when that call returns.
        """
        if self.vhost.broker.inherited_by_fork:
            return
        if error is None and threading.get_ident() in self._busy_threads:
            if self._phase is Phase.OPEN:
                self._phase = Phase.CLOSE_REQUESTED
            if threading.get_ident() in self._leasing_threads:
                self.interrupt()
            self.notify_credit()
            return
        if error is None:
            self._stop_leasing()
        try:
            with self.lock:
                if not self.closed:
                    self._close(error)
        finally:
            self._close_driver()

    def _close(self, error: AMQPError | None) -> None:
        try:
            if error is None:
                self.flush_or_log()
            super().close(error)
            if error is None:  # closing the channels has added acks and requeues
                self.schedule_requeue(list(self.held.values()))  # leased but not yet delivered
                settled, self.pending_acks = self.pending_acks, []
                returned, self.pending_requeues = self.pending_requeues, []
                if settled:
                    self.driver.ack(settled)
                if returned:
                    self.driver.nack(returned)
                if self._lease_interrupted and isinstance(self.driver, SupportsAbandon):
                    self.driver.abandon()
                self.registration.close()
        except (ConnectionForced, DriverError):
            pass  # connection lost: held messages are redelivered when their leases expire
        finally:
            self.ownership.release()  # no effect after a clean close
            self.closed = True
            self.held.clear()
            self._changed.notify_all()

    def forked(self, parent: int) -> None:
        """Disable the connection in a forked child, leaving it and its leases to the parent.

        Every later call raises an error, and nothing is sent to the backend. The child can open a
        new connection.
        """
        text = (
            f"the connection belongs to the parent process {parent}: open a new connection in "
            "the forked child"
        )
        lock = InheritedLock(text)
        self.lock = lock
        self.vhost.broker.vhosts[self.vhost.name] = self.vhost
        self.vhost.broker.disable_after_fork(lock)
        self.error = ConnectionForced(text)
        self.closed = True
        for channel in self.channels:
            channel.closed = True
        _inherited.append(self.driver)

    def interrupt(self) -> None:
        """Interrupt blocked `lease` calls, so that they cannot take messages requeued next."""
        if isinstance(self.driver, Interruptible) and not self.closed:
            with suppress(DriverError):  # connection lost: the next call reports it
                late = self.driver.interrupt()
                if late:
                    with self.lock:
                        self.pending_requeues += late

    def _stop_leasing(self) -> None:
        """End all waits for messages, including abandoned ones, before requeueing starts."""
        # a signal handler may be closing during this thread's own lease
        this = {threading.get_ident()}
        with self.lock:
            if self.closed:
                return
            self._phase = Phase.CLOSING
            self.interrupt()
            self._changed.wait_for(lambda: this.issuperset(self._leasing_threads), CLOSE_TIMEOUT)

    def _close_driver(self) -> None:
        self.renewer.stop()
        # else the last leasing thread does
        if self._phase is not Phase.ENDED and not self._leasing_threads:
            self._phase = Phase.ENDED
            self.driver.close()
