"""One connection to a backend: it assembles the parts that do its work, and shuts them down.

Each part imports only those above it in this list, which `make imports` checks:

- `DriverCalls` calls the driver and converts its errors.
- `TopologyCache` decides when to reload the exchanges, queues and bindings.
- `PublishCheck` refuses publishes while the backend's settings are unsafe.
- `LeaseTable` takes and settles leases, which the `LeaseRenewer` thread renews.
- `WriteBatch` collects and sends publishes, acks and requeues.
- `FetchScheduler` leases messages for the consumers of each `BackendQueue`.
- `BackendVHost` applies the topology, and reaches Kombu programs through its `Coexistence`.
- `QueueLifetime` deletes exclusive, `auto_delete` and `x-expires` queues.
- `Sweeper` dead-letters the expired messages of queues without consumers, in its own thread.
"""

from __future__ import annotations

import math
import secrets
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from minibroker.errors import AMQPError, ConnectionForced
from minibroker.model.broker_model import BrokerModel
from minibroker.model.channel import Channel
from minibroker.model.connection import WaitableConnection
from minibroker.model.events import Confirmed
from minibroker.model.locks import InheritedLock
from minibroker.model.message import Message
from minibroker.model.queues import BaseQueue, Entry
from minibroker.model.settlement import Settlement
from minibroker.wire.properties import CONDITION

from ...remote.driver import Driver, DriverError, SupportsAbandon
from .calls import DriverCalls, Phase
from .coexistence import Coexistence
from .expiry import sweep
from .fetch_scheduler import MIN_POLL_INTERVAL, FetchScheduler
from .lease_table import LeaseTable
from .lifetime import QueueLifetime
from .publish_check import PublishCheck
from .queue import BackendQueue
from .renewer import LeaseRenewer
from .shared import wall_clock
from .sweeper import Sweeper
from .topology_cache import TopologyCache
from .vhost import PROFILE, BackendVHost
from .write_batch import WriteBatch

if TYPE_CHECKING:
    from minibroker.jobs.conditions import Condition

_inherited: list[Driver] = []
"""Drivers inherited from the parent process. They stay referenced, because a library may close the
parent's connection when its client is garbage-collected.
"""


@runtime_checkable
class SupportsConditions(Protocol):
    """Optional interface for drivers whose `put` checks the `CONDITION` header."""

    def bind_condition(self, backend: BackendConnection, condition: Condition) -> Condition:
        """Replace a condition's run with the driver's name for its lease."""
        ...


class BatchingChannel(Channel):
    """A channel of the model whose publishes are confirmed when the `WriteBatch` is flushed."""

    __slots__ = ()

    connection: BackendConnection

    def _settle_group(self, entries: list[Entry], settlement: Settlement) -> None:
        queue = entries[0].queue
        assert isinstance(queue, BackendQueue)
        if settlement.requeue and queue.deleted and queue.may_keep_messages:
            self.connection.leases.schedule_requeue(entries)  # the model would ack them
        super()._settle_group(entries, settlement)

    def _publish_if(self, condition: Condition, message: Message, mandatory: bool) -> int:
        """Pass a condition on to the driver, which checks it when it stores the message."""
        driver = self.connection.driver
        queues = self._route(message)
        if queues and isinstance(driver, SupportsConditions):
            condition = driver.bind_condition(self.connection, condition)
        headers = {**message.headers, CONDITION: str(condition)}
        message.properties = message.properties.replace(headers=headers)
        return self._report_and_enqueue(message, queues, mandatory)

    def _publish_confirmed(
        self, message: Message, queues: tuple[BaseQueue, ...], mandatory: bool
    ) -> int:
        self._published = number = self._published + 1
        if len(queues) == 1:
            queues[0].push(message)
            return number
        self._enqueue_or_return(message, queues, mandatory)
        writes = self.connection.writes
        # A delayed exchange has already added its puts, while the message was being routed.
        if not queues and len(writes.puts) == writes.publish_start:
            self.connection._send(Confirmed(self, number, False, True))
        return number


class BackendConnection(WaitableConnection):
    """A connection of the broker's model whose queues are stored in a backend. Thread-safe.

    Only one thread at a time may drain it. `coexistence` creates the collaborator for Kombu's
    queues and bindings.
    """

    _channel_type = BatchingChannel
    vhost: BackendVHost

    def __init__(
        self,
        driver: Driver,
        vhost: str,
        coexistence: Callable[[BackendVHost], Coexistence] | None = None,
    ) -> None:
        self.driver = driver
        self.calls = DriverCalls(driver, self, self.on_backend_lost)
        self.lock = self.calls.lock
        self.renewer = LeaseRenewer(self)
        self.topology = TopologyCache(self.calls, self._flush_puts, self._apply_topology)
        self.publish_check = PublishCheck(self.calls)
        self.leases = LeaseTable(self.calls, self.renewer)
        self.writes = WriteBatch(self.calls, self.leases, self.topology)
        self.fetcher = FetchScheduler(self.writes, self._maintain)
        # Not the broker's `SystemClock`, which skips time spent suspended: other clients read these
        # timestamps.
        model = BrokerModel(wall_clock, partial(secrets.token_urlsafe, 16), self.lock, PROFILE)
        super().__init__(BackendVHost(vhost, model, self.topology, self.writes))
        self.vhost.connections.add(self)
        self.lifetime = self.vhost.lifetime = QueueLifetime(self.vhost, self.renewer)
        self.sweeper = Sweeper(self.vhost)
        self.writes.mark = self.sweeper.mark
        if coexistence is not None:
            self.vhost.kombu = coexistence(self.vhost)
        self.kombu = self.vhost.kombu
        self.more_follows: bool | None = None
        """Whether another publish or ack follows immediately and can share a batch; `None` if
        unknown.
        """

    # -- Topology

    def load_topology(self) -> None:
        """Load the topology for the first time."""
        self.topology.load(self.calls.call(self.topology.store.version))
        with self.lock:
            self.lifetime.on_connected()

    def _apply_topology(self, entries: dict[str, str]) -> None:
        self.lifetime.check_own_queues(entries)
        self.vhost.apply_topology(entries)

    def _flush_puts(self) -> None:
        if self.writes.puts:
            self.writes.flush()

    # -- Backend failures

    @property
    def failure(self) -> AMQPError | None:
        """The error that has ended the connection, if there is one."""
        return self._error

    def _close_reason(self) -> AMQPError:
        """Return the error that explains why the connection is closed."""
        return self._error or ConnectionForced("the connection is closed")

    def on_backend_lost(self, error: BaseException) -> AMQPError:
        """Close the connection without further backend calls, and return the error to raise."""
        failure = ConnectionForced(str(error))
        failure.__cause__ = error
        with self.lock:
            self.vhost.local_only = True  # remove exclusive queues locally only
            if not self.closed:
                self.leases.abandon()
            self.writes.discard()
            self.lifetime.registration.abandon()
            self.close(failure)
        return self._error or failure

    def requeue_leases_of(self, lost: BackendConnection) -> None:
        """Requeue the messages that a lost connection had leased, without waiting for expiry."""
        self.topology.refresh(True)
        with self.lock:
            leases, lost.leases.abandoned = lost.leases.abandoned, []
            self.leases.requeues += leases
        self.writes.flush()

    # -- Background work

    def has_work(self) -> bool:
        """Return whether the renewer has anything to renew or pending operations to send."""
        return (
            bool(self.leases.held)
            or self.writes.has_pending
            or self.lifetime.registration.needs_renewal
        )

    def flush_and_renew(self) -> None:
        """Run one renewer cycle: send pending operations, and renew leases and registry records."""
        if self.writes.has_pending:
            self.writes.flush_or_log()
        self.leases.renew()
        with self.lock:
            if not self.closed:
                self.lifetime.renew()

    # -- Waiting for deliveries

    @property
    def has_consumers(self) -> bool:
        """Whether any channel has a consumer."""
        return any(channel.consumers for channel in self.channels)

    def _maintain(self) -> float:
        """Do a consumer's periodic work, and return the seconds until more is due."""
        if not self.has_consumers:  # a publish-only connection refreshes when it publishes
            return math.inf
        self.topology.refresh()
        if self.lifetime.is_check_due():
            self.lifetime.remove_abandoned_queues()
        self.kombu.poll()
        if self.vhost.marked_expiring:  # their dead letters may be for these consumers
            self.sweeper.start()
        return sweep(self.vhost.expiring)

    def _wait(self, timeout: float | None = None) -> None:
        """Block until a delivery or event is queued. A `timeout` of `None` waits indefinitely.

        Raises:
            TimeoutError: The timeout expired first.
            ConnectionForced: The connection is closed.
        """
        thread = threading.get_ident()
        self.calls.busy_threads.append(thread)
        try:
            self.fetcher.fetch_until_event(timeout)
        finally:
            self.calls.leave(thread)

    def _wait_until(
        self, condition: Callable[[], bool], seconds: float, *, may_commit: bool = True
    ) -> None:
        """Flush pending publishes so that they are confirmed, regardless of `may_commit`.

        If `condition` is still false, sleep once for at most `seconds`, or raise the close reason
        if the connection is closed.
        """
        self.writes.flush()
        if not condition():  # another thread is dispatching the confirms
            if self.closed:
                raise self._close_reason()
            time.sleep(min(seconds, MIN_POLL_INTERVAL))

    def _wake_owner(self) -> None:
        self.fetcher.wake()

    # -- Closing

    def close(self, error: AMQPError | None = None) -> None:
        """Close all channels, requeue unacked messages, and delete exclusive queues.

        Never raises: if the backend is unreachable, messages are redelivered when their leases
        expire. If a signal handler calls this while its thread is in `_wait` or a driver call, the
        connection closes when that call returns.
        """
        if self.vhost.broker.inherited_by_fork:
            return
        if error is None and threading.get_ident() in self.calls.busy_threads:
            if self.calls.phase is Phase.OPEN:
                self.calls.phase = Phase.CLOSE_REQUESTED
            if threading.get_ident() in self.calls.leasing_threads:
                self.fetcher.interrupt()
            self.fetcher.notify_credit()
            return
        if error is None:
            self._stop_leasing()
        try:
            with self.lock:
                if not self.closed:
                    self._close(error)
        finally:
            self.renewer.stop()
            self.sweeper.stop()
            self.calls.close_driver()

    def _stop_leasing(self) -> None:
        """End all waits for messages, including abandoned ones, before requeueing starts."""
        with self.lock:
            if self.closed:
                return
            self.calls.phase = Phase.CLOSING
            self.fetcher.interrupt()
            self.fetcher.wait_for_leases()

    def _close(self, error: AMQPError | None) -> None:
        try:
            if error is None:
                self.writes.flush_or_log()
            super().close(error)
            if error is None:  # closing the channels has added acks and requeues
                undelivered = list(self.leases.held.values())
                self.leases.schedule_requeue(undelivered)
                self.writes.flush_settlements()
                if self.leases.was_interrupted and isinstance(self.driver, SupportsAbandon):
                    self.driver.abandon()
                self.lifetime.close()
        except ConnectionForced, DriverError:
            pass  # connection lost: held messages are redelivered when their leases expire
        finally:
            self.lifetime.registration.abandon()  # no effect after a clean close
            self.closed = True
            self.leases.held.clear()
            self.fetcher.wake()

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
        self.lock = self.calls.lock = lock
        self.vhost.broker.vhosts[self.vhost.name] = self.vhost
        self.vhost.broker.disable_after_fork(lock)
        self._error = ConnectionForced(text)
        self.closed = True
        for channel in self.channels:
            channel.closed = True
        _inherited.append(self.driver)
