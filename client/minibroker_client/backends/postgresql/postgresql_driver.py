"""The PostgreSQL driver. Thread-safe.

One statement leases rows with `FOR UPDATE SKIP LOCKED` and gives each a deadline and a new token,
so no transaction stays open during a job. An ack must match the token. All deadlines use the
server's clock. `readiness` decides when to query, and `statements` has the SQL.
"""

from __future__ import annotations

import secrets
import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import TYPE_CHECKING

from minibroker.common.lazy_imports import LazyModule
from minibroker.jobs.requests import ID_IS_LOCKED
from minibroker.wire.properties import CONDITION

from ...remote.driver import (
    MIB,
    DriverError,
    Expired,
    Features,
    Leased,
    Outgoing,
    Put,
    QueueInfo,
    Refused,
)
from ...transport.base import Address
from ..core.shared import lease_option
from ..core.topology import entity_key
from ..transport import RemoteTransport
from . import statements
from .database import (
    LOCK_NOT_AVAILABLE,
    SHORT_LOCK_WAIT,
    Database,
    Parameter,
    Row,
    StatementError,
    array,
    escape,
)
from .listener import Listener
from .readiness import Readiness
from .registry import PostgresRegistry
from .schema import Schema
from .statements import MAX_ID
from .topology_table import PostgresTopology, digest

if TYPE_CHECKING:
    from minibroker.jobs.conditions import Condition
    from minibroker.jobs.requests import JobRequest
    from minibroker.model.contents import JobResult

    from ..core.connection import BackendConnection
    from . import conditions, job_statements, runs
else:  # few programs need them
    conditions = LazyModule(f"{__package__}.conditions")
    job_statements = LazyModule(f"{__package__}.job_statements")
    runs = LazyModule(f"{__package__}.runs")

FEATURES = Features(
    priority=True,
    strict_order=True,
    wake_up=True,
    max_message_size=64 * MIB,
    batch=500,
    counted_per_ms=100,
    reports_deleted_queues=True,
)


class PostgresDriver:
    """A driver for one schema of a PostgreSQL database."""

    features = FEATURES

    def __init__(self, address: Address) -> None:
        """Connect, and create the tables unless they exist.

        The transport options are `lease`, `prefix` (the schema), `create` and `notify`.
        """
        self.lease_seconds = lease_option(address)
        self._lease_ms = round(self.lease_seconds * 1000)
        self.schema, notify = Schema(address), address.options.get("notify")
        self.channel = self.schema.name if notify is None or notify else ""
        """The channel to notify, or an empty string for none."""
        self.max_priorities: dict[str, int] = {}
        self.cancellable_queues: set[str] = set()
        """The queues whose leases get negative tokens, by which other clients recognize them."""
        self._address, self._readiness = address, Readiness()
        self._written: set[str] = set()
        """The queues that this driver has published to, possibly just after their deletion."""
        self._last_leases: list[tuple[str, int]] = []
        """The escaped queue name and the random number of each statement of the last `lease`."""
        self._count_limit: int | None = None
        self._close_listener: Callable[[], object] | None = None
        self.database = Database(address)
        self.topology = PostgresTopology(self.database, self.schema)
        self.registry = PostgresRegistry(self.database, self.schema)
        try:
            if self.database.is_read_only and (address.has_alternates or address.write_errors):
                raise DriverError("PostgreSQL: the server is read-only")
            self.schema.prepare(self.database)
            self.database.allow_preparing(self.schema.sql(statements.PUT))
            # Cancelling an ack would make a finished job run again.
            self.database.never_cancel(self.schema.sql(statements.ACK))
        except BaseException:
            self.database.close()
            raise
        # A pooler may lend the listening session to the application, which never reads from it.
        self._may_listen = self.database.is_direct if notify is None else bool(notify)

    def run(self, statement: str, *parameters: Parameter) -> list[Row]:
        """Run and commit a statement on the driver's schema, and return its rows."""
        return self.database.run(self.schema.sql(statement), *parameters)

    def run_job_request(self, backend: BackendConnection, request: JobRequest) -> JobResult:
        """List or change jobs. A change is committed before this returns."""
        from .jobs import Request  # noqa: PLC0415 -- loads the broker's operations on messages

        return Request(backend, self, request).run()

    def bind_condition(self, backend: BackendConnection, condition: Condition) -> Condition:
        """Replace a condition's run with its lease."""
        return runs.bind_condition(backend, condition)

    # -- Queues

    def register_queue(self, queue: QueueInfo) -> None:
        """Record the queue's maximum priority."""
        self.max_priorities.pop(queue.name, None)
        if highest := queue.arguments.get("x-max-priority"):
            self.max_priorities[queue.name] = int(highest)

    def declare(self, queue: QueueInfo) -> None:
        """Do nothing: all queues share one table."""

    def delete(self, queue: str) -> None:
        """Delete the queue's messages. If it is redeclared meanwhile, keep the newer ones."""
        keys, last_id = self.topology.last_removal
        self._delete_messages(queue, last_id if entity_key("q", queue) in keys else MAX_ID)

    def forget(self, queue: str) -> None:
        """Delete the messages that this client may have published after the queue was deleted."""
        self._readiness.forget(escape(queue))
        if queue in self._written:
            with suppress(DriverError):
                self._delete_messages(queue, 0)

    def _delete_messages(self, queue: str, last_id: int) -> None:
        self._readiness.forget(escape(queue))
        self._written.discard(queue)
        for each in statements.DELETE:
            self.delete_in_batches(each, escape(queue), last_id, digest(entity_key("q", queue)))

    def size(self, queue: str) -> int:
        """Return the number of ready messages."""
        if self._count_limit is None:
            return int(self.run(statements.COUNT, escape(queue))[0][0])
        return int(self.run(statements.LIMITED_COUNT, escape(queue), self._count_limit)[0][0])

    def limit_counts(self, limit: int) -> None:
        """Let `size` stop counting at `limit` from now on."""
        self._count_limit = limit

    def purge(self, queue: str) -> int:
        """Delete the ready messages and return their number."""
        return sum(self.delete_in_batches(each, escape(queue)) for each in statements.PURGE)

    def delete_in_batches(self, statement: str, *parameters: Parameter) -> int:
        """Repeat a statement until it has deleted less than a batch, and return the total."""
        total = 0
        while (count := int(self.run(statement, *parameters)[0][0])) == statements.BATCH_SIZE:
            total += count
        return total + count

    # -- Publishing

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Insert the messages, and report the topology version and the deleted queues."""
        queues = {each.queue for each in batch}
        self._written |= queues
        refused: list[Refused] = []
        if [each for each in batch if CONDITION in (each.message.properties.headers or ())]:
            refused = self._put_conditional(batch)
        else:
            for part in _split(batch, self.features.max_message_size):
                self._insert(part)
        self._readiness.expect_messages()
        for queue in queues:
            self._readiness.mark_ready(escape(queue))
        version = self.topology.latest
        if version == self.topology.applied:
            return Put(version, refused)
        keys = {entity_key("q", queue): queue for queue in queues}
        deleted = keys.keys() - self.topology.load_keys(list(keys))
        return Put(version, refused, deleted_queues=[keys[key] for key in deleted])

    def _insert(self, batch: Sequence[Outgoing]) -> None:
        rows = statements.encode_rows(batch, self.max_priorities)
        self.topology.run(statements.PUT, *rows, self.channel)

    def _put_conditional(self, batch: Sequence[Outgoing]) -> list[Refused]:
        """Store a batch that has conditions, and return the unique jobs whose IDs are locked."""
        refused: list[Refused] = []
        place = 0
        for part in _split(batch, self.features.max_message_size):
            for each in conditions.split_conditional(part):
                if isinstance(each, list):
                    self._insert(each)
                elif not self._insert_if(each):
                    refused += (Refused(place + n, ID_IS_LOCKED) for n in range(each.count))
                place += len(each) if isinstance(each, list) else each.count
        return refused

    def _insert_if(self, put: conditions.ConditionalPut) -> bool:
        """Store conditional messages, or return `False` if a transaction has locked an ID.

        If their queue is deleted, they replace nothing.
        """
        exists = "{same_tables} AND EXISTS (SELECT FROM {schema}.topology WHERE digest = $digest)"
        self.schema.ensure_id_index(self.database)
        values = put.values(self.max_priorities, self.channel)
        values["digest"] = digest(entity_key("q", put.queue))
        statement = job_statements.numbered(put.clauses(exists) + statements.PUT_RESULT, values)
        if not put.locks:
            self.topology.run(*statement)
            return True
        begin = f"BEGIN ISOLATION LEVEL READ COMMITTED; SELECT {SHORT_LOCK_WAIT}; "
        with self.database.lock:
            try:
                self.database.run_script(self.schema.sql(begin + put.lock_statement()))
                self.topology.run(*statement)
                # A commit that notifies waits for a lock too.
                self.database.run_script("SET LOCAL lock_timeout = DEFAULT; COMMIT")
            except BaseException as error:
                if isinstance(error, StatementError) and error.sqlstate == LOCK_NOT_AVAILABLE:
                    self.database.run_script("ROLLBACK")
                    return False
                self.database.close()  # no other statement may join the transaction
                raise
        return True

    # -- Leasing

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Lease ready messages, or wait up to `wait` seconds for one."""
        return self._lease(wanted, wait, only_first=False)

    def lease_from_first(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Lease as `lease` does, but only from the first queue that has ready messages."""
        return self._lease(wanted, wait, only_first=True)

    def _lease(
        self, wanted: Sequence[tuple[str, int]], wait: float, only_first: bool
    ) -> list[Leased]:
        readiness, end = self._readiness, time.monotonic() + wait
        names = [escape(queue) for queue, _ in wanted]
        self._last_leases = []
        while True:
            readiness.watch(names)  # another thread may have deleted one of them
            is_poll_due = time.monotonic() >= readiness.next_poll(names)
            if is_poll_due:
                self._poll(names)
            leased = self._lease_ready(wanted, only_first)
            if not (leased or wait or is_poll_due):  # a `get` must not depend on a notification
                self._poll(names)
                leased = self._lease_ready(wanted, only_first)
            if leased or not wait:
                return leased
            self._start_listening()
            if not readiness.wait(names, end):
                return []

    def _poll(self, names: Sequence[str]) -> None:
        self._readiness.start_poll(names)
        share = max(statements.RELEASE_SIZE // len(names), statements.MIN_RELEASE_SIZE)
        with self.database.lock:  # waiting for another thread is not a cost of the poll
            begun = time.monotonic()
            rows = self.topology.run(statements.POLL, array(names), share)
        duration = time.monotonic() - begun
        for name, is_ready, due_in in rows:
            self._readiness.record_poll(name, is_ready, due_in and due_in / 1000, duration)

    def _lease_ready(self, wanted: Sequence[tuple[str, int]], only_first: bool) -> list[Leased]:
        leased: list[Leased] = []
        for queue, limit in wanted:
            if leased and only_first:
                break
            name = escape(queue)
            if not self._readiness.claim(name):
                continue
            statement = statements.LEASE_ONE if limit == 1 else statements.LEASE
            if found := self._take(statement, queue, limit):
                leased += found
                self._readiness.mark_ready(name)
            else:
                self._readiness.on_drained(name)
        return leased

    def _take(self, statement: str, queue: str, limit: int, *more: Parameter) -> list[Leased]:
        name, number = escape(queue), secrets.randbits(62)
        if queue in self.cancellable_queues:
            number = -(1 << 62) - number
        self._last_leases.append((name, number))
        rows = self.run(statement, name, limit, self._lease_ms, number, *more)
        return statements.decode_rows(queue, rows)

    def _start_listening(self) -> None:
        if self._may_listen and self._close_listener is None:
            listener = Listener(self._address, self.schema, self._readiness)
            self._close_listener = weakref.finalize(self, listener.close)

    def lease_expired(self, queue: str, limit: int, now: int) -> Expired:
        """Lease the expired messages at the head of a queue, without locking any other message."""
        self._last_leases = []
        name = escape(queue)
        [(_, is_ready, _)] = self.topology.run(statements.POLL, array([name]), limit)
        head = self.run(statements.EXPIRY_TIMES, name, limit + 1) if is_ready else []
        expired = takewhile(lambda row: row[1] is not None and row[1] <= now, head[:limit])
        ids = [row[0] for row in expired]
        leased = self._take(statements.LEASE_BY_ID, queue, limit, array(ids)) if ids else []
        return Expired(leased, head[len(leased)][1] if len(head) > len(leased) else None)

    def interrupt(self) -> None:
        """End the wait of a `lease` call."""
        self._readiness.interrupt()

    def abandon(self) -> None:
        """Requeue the messages taken by the last `lease` call."""
        for name, number in self._last_leases:
            self.run(statements.ABANDON, name, self._lease_ms, number)

    # -- Settling

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Delete the messages whose tokens still match, and return the lost leases."""
        return _lost(leases, self._settle(statements.ACK, leases))

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Extend the leases whose tokens still match, and return the lost leases."""
        return _lost(leases, self._settle(statements.RENEW, leases, self._lease_ms))

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        """Requeue the messages whose tokens still match, after `delay` milliseconds."""
        self._settle(
            statements.NACK, leases, min(delay, statements.MAX_DELAY) or None, self.channel
        )
        for queue in {each.queue for each in leases}:
            self._readiness.mark_ready(escape(queue))

    def _settle(self, statement: str, leases: Sequence[Leased], *more: Parameter) -> list[Row]:
        ids, tokens = ([each.token[column] for each in leases] for column in (0, 1))
        return self.run(statement, array(ids), array(tokens), *more)

    def close(self) -> None:
        """Close the connections."""
        self._may_listen = False
        self.database.close()
        if self._close_listener is not None:
            self._close_listener()


def _split(batch: Sequence[Outgoing], limit: int) -> Iterator[Sequence[Outgoing]]:
    """Split a batch into parts of up to `limit` bytes, because a parameter is limited to 1 GiB."""
    start = size = 0
    for index, each in enumerate(batch):
        size += len(each.message.body)
        if size > limit and index > start:
            yield batch[start:index]
            start, size = index, len(each.message.body)
    yield batch[start:]


def _lost(leases: Sequence[Leased], rows: list[Row]) -> list[Leased]:
    held = {row[0] for row in rows}
    return [each for each in leases if each.token[1] not in held]


transport = RemoteTransport(PostgresDriver, FEATURES, 5432)
