"""Inserts messages into a queue on a connection of the application, in its open transaction.

The client's own connection declares the queue and describes it as a `Target`. Later inserts need
only the application's connection: behind a pooler, open transactions that all wait for the client's
connection could use up the pool that it needs.
"""

from __future__ import annotations

from collections.abc import Sequence

from minibroker.errors import MiniBrokerError
from minibroker.model.message import Message

from ...exceptions import NotFound, PreconditionFailed
from ..core.connection import BackendConnection
from ..core.queue import BackendQueue
from ..core.topology import entity_key
from ..core.transport_connection import BackendTransportConnection
from . import statements
from .caller_connections import CallerConnection
from .database import escape
from .postgresql_driver import FEATURES, PostgresDriver
from .topology_table import digest

IDENTITY = "concat(current_database(), ' ', extract(epoch FROM pg_postmaster_start_time()))"
"""Identifies a database on a running server, whatever host name or pooler leads to it. An ID in a
table would be the same in a copy of the database, and reading a missing table aborts a transaction.
"""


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
        """
        for message, _ in messages:
            if len(message.body) > FEATURES.max_message_size:
                raise PreconditionFailed(
                    f"message size {len(message.body)} is larger than the maximum of "
                    f"{FEATURES.max_message_size} bytes"
                )
        batch = [self._queue.outgoing(*each) for each in messages]
        rows, bodies = statements.encode_rows(batch, self._max_priorities)
        values = {"rows": rows, "bodies": bodies, "channel": self._channel}
        mark, condition = connection.placeholder.format, "true"
        if if_unchanged:
            condition = (
                f"{{same_tables}} AND EXISTS (SELECT FROM {{schema}}.topology "
                f"WHERE digest = {mark('digest')} AND value = {mark('entry')})"
            )
        statement = statements.insert(mark("rows"), mark("bodies"), mark("channel"), condition)
        entry = self._entry if if_unchanged else {}
        return await connection.has_rows(self._schema.sql(statement), values | entry)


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
