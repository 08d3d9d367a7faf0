"""Inserts messages into a queue on a connection of the application, in its open transaction.

The client's own connection declares the queue and describes it as a `Target`. Later inserts need
only the application's connection: behind a pooler, open transactions that all wait for the client's
connection could use up the pool that it needs.
"""

from __future__ import annotations

from collections.abc import Sequence

from minibroker.errors import MiniBrokerError
from minibroker.model.message import Message

from ...exceptions import NotFound, NotSupported, PreconditionFailed
from ..core.connection import BackendConnection
from ..core.queue import BackendQueue
from ..core.topology import entity_key
from ..core.transport_connection import BackendTransportConnection
from . import statements
from .caller_connections import CallerConnection
from .conditions import split_conditional
from .database import Parameter, escape
from .job_statements import parameters_of, with_placeholders
from .postgresql_driver import FEATURES, PostgresDriver
from .topology_table import digest

IDENTITY = "concat(current_database(), ' ', extract(epoch FROM pg_postmaster_start_time()))"
"""Identifies a database on a running server, whatever host name or pooler leads to it. An ID in a
table would be the same in a copy of the database, and reading a missing table aborts a transaction.
"""
IS_UNCHANGED = """{same_tables} AND EXISTS (
    SELECT FROM {schema}.topology WHERE digest = $digest AND value = $entry)"""
MARK_TRANSACTION = """
SELECT set_config('minibroker.in_transaction', 'on', true)
WHERE current_setting('transaction_isolation') IN ('read committed', 'read uncommitted')"""
FIND_MARK = "SELECT 1 WHERE current_setting('minibroker.in_transaction', true) = 'on'"
"""The mark ends with its transaction, so this finds none in autocommit mode."""


class Target:
    """A declared queue, and the database that stores it. It never changes."""

    def __init__(self, backend: BackendConnection, queue: BackendQueue) -> None:
        """Describe a queue. This queries the client's own connection, and requires its lock."""
        driver = backend.driver
        assert isinstance(driver, PostgresDriver)
        self._queue, self._schema, self._channel = queue, driver.schema, driver.channel
        self._max_priorities = {queue.name: driver.max_priorities.get(queue.name, 0)}
        key = entity_key("q", queue.name)
        self._entry = {"digest": digest(key), "entry": escape(backend.vhost.topology_entries[key])}
        [(name, self._identity)] = backend.calls.call(
            driver.database.run, f"SELECT current_database()::text, {IDENTITY}"
        )
        self.database_name: str = name

    async def is_reached_by(self, connection: CallerConnection) -> bool:
        """Return whether a connection leads to the queue's database."""
        statement = f"SELECT 1 WHERE {IDENTITY} = {connection.placeholder.format('identity')}"
        return await connection.has_rows(statement, {"identity": self._identity})

    async def may_lock(self, connection: CallerConnection) -> bool:
        """Return whether a connection has an open transaction, in which unique jobs can be locked.

        Raises `NotSupported` if that transaction cannot see the jobs of concurrent senders.
        """
        if not await connection.has_rows(MARK_TRANSACTION, {}):
            raise NotSupported(
                "unique= in transaction= requires the isolation level READ COMMITTED, because an "
                "older snapshot can miss a duplicate. Send the job after the commit instead"
            )
        return await connection.has_rows(FIND_MARK, {})

    async def insert(
        self,
        connection: CallerConnection,
        messages: Sequence[tuple[Message, int]],
        *,
        if_unchanged: bool,
    ) -> bool:
        """Insert messages, each with a delay in milliseconds, and return whether they were.

        With `if_unchanged`, nothing is inserted if the queue has been deleted or replaced. That is
        not checked for a new target, which a transaction's snapshot may be too old to see.
        Duplicates of unique jobs count as inserted.
        """
        for message, _ in messages:
            if len(message.body) > FEATURES.max_message_size:
                raise PreconditionFailed(
                    f"message size {len(message.body)} is larger than the maximum of "
                    f"{FEATURES.max_message_size} bytes"
                )
        (part,) = split_conditional([self._queue.outgoing(*each) for each in messages])
        condition = IS_UNCHANGED if if_unchanged else "true"
        if isinstance(part, list):
            rows, bodies = statements.encode_rows(part, self._max_priorities)
            values: dict[str, Parameter] = {
                "rows": rows,
                "bodies": bodies,
                "channel": self._channel,
            }
            statement = statements.insert("$rows", "$bodies", "$channel", condition)
        else:
            await connection.has_rows(self._schema.sql(part.lock_statement()), {})
            values = part.values(self._max_priorities, self._channel)
            statement = f"{part.clauses(condition)} SELECT 1 WHERE {condition}"
        values |= self._entry
        used = {name: values[name] for name in parameters_of(statement)}
        statement = with_placeholders(statement, connection.placeholder.format)
        return await connection.has_rows(self._schema.sql(statement), used)


def find_target(connection: BackendTransportConnection, name: str) -> Target:
    """Describe a queue as it is declared now. Raises `NotFound` if it does not exist."""
    backend = connection.backend
    try:
        with backend.lock:
            backend.topology.refresh(force=True)
            if not isinstance(queue := backend.vhost.queues.get(name), BackendQueue):
                raise NotFound(f"no queue {name!r}")
            return Target(backend, queue)
    except MiniBrokerError as error:
        raise connection.handle_error(error, "queue.declare") from error
