"""The client registry in PostgreSQL: one row per client in the `clients` table."""

from __future__ import annotations

from ...remote.driver import ClientRegistry, RegistryUnavailable
from .database import Database, Parameter, Row, StatementError
from .schema import Schema

INSUFFICIENT_PRIVILEGE = "42501"
REGISTER = """
INSERT INTO {schema}.clients VALUES ($1, $2, clock_timestamp() + $3 * interval '1 second')
ON CONFLICT (id) DO UPDATE SET value = excluded.value, until = excluded.until"""
DELETE_EXPIRED = "DELETE FROM {schema}.clients WHERE until <= statement_timestamp()"
LOAD = "SELECT id, value FROM {schema}.clients WHERE until > statement_timestamp()"


class PostgresRegistry(ClientRegistry):
    """A registry whose records expire by the server's clock. Thread-safe."""

    def __init__(self, database: Database, schema: Schema) -> None:
        self._database, self._schema = database, schema
        self._has_registered = False

    def register(self, client: str, value: str, seconds: float) -> None:
        """Create or replace a client's record, which expires `seconds` from now."""
        if not self._has_registered:
            self._run(DELETE_EXPIRED)
            self._has_registered = True
        self._run(REGISTER, client, value, str(seconds))

    def unregister(self, client: str) -> None:
        """Remove a client's record, if it exists."""
        self._run("DELETE FROM {schema}.clients WHERE id = $1", client)

    def load(self) -> dict[str, str]:
        """Return the value of each record that has not expired, by client ID."""
        return {row[0]: row[1] for row in self._run(LOAD)}

    def _run(self, statement: str, *parameters: Parameter) -> list[Row]:
        try:
            return self._database.run(self._schema.sql(statement), *parameters)
        except StatementError as error:
            if error.sqlstate == INSUFFICIENT_PRIVILEGE:
                raise RegistryUnavailable(str(error)) from error
            raise
