"""A real PostgreSQL server with an ordinary role, which fails on request."""

from contextlib import ExitStack, contextmanager

import pytest

from ....support.servers.postgresql import PostgresServer
from ....support.waiting import wait_until
from .base import HOST, FaultyServer

USER = "application"


class FaultyPostgres(FaultyServer):
    causes = {  # noqa: RUF012 -- never changed
        "wrong_credentials": "password authentication failed",
        "expired_credentials": "password authentication failed",
        "missing_permission": "permission denied",
        "full": "read-only",
        "dns_failure": "name resolution",
        "oversized": "larger than",
    }
    impossible = {  # noqa: RUF012 -- never changed
        "draining": "a lease is an update, and a full database rejects all writes"
    }
    oversized = 2**26 + 1

    def __init__(self, directory):
        self._server = PostgresServer(directory)
        self.url = f"postgresql://{USER}:secret@{HOST}:{self._server.port}/postgres"

    def __enter__(self):
        if self._server.service:
            pytest.skip("a real service cannot be reconfigured")
        with ExitStack() as stack:
            stack.enter_context(self._server)
            self._admin = stack.enter_context(self._server.connect())
            self._admin.execute(f"CREATE ROLE {USER} LOGIN PASSWORD 'secret'")
            self._admin.execute(f"GRANT CREATE ON DATABASE postgres TO {USER}")
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def wrong_credentials(self):
        return self._changed(f"ALTER ROLE {USER} PASSWORD '{{}}'", "other", "secret")

    @contextmanager
    def expired_credentials(self):
        with self._changed(f"ALTER ROLE {USER} VALID UNTIL '{{}}'", "2000-01-01", "infinity"):
            self.drop_connections()
            yield

    def missing_permission(self):
        return self._revoked("INSERT")

    def forbidden_consuming(self, options):
        return self._revoked("UPDATE")

    @contextmanager
    def full(self):
        """Make the database read-only, as Azure and Supabase do when its disk is nearly full."""
        setting = f"ALTER ROLE {USER} SET default_transaction_read_only = {{}}"
        with self._changed(setting, "on", "off"):
            self.drop_connections()
            yield

    def drop_connections(self):
        sessions = f"SELECT pid FROM pg_stat_activity WHERE usename = '{USER}'"
        ended = f"SELECT pid, pg_terminate_backend(pid) FROM ({sessions}) AS sessions"
        pids = {(pid,) for pid, _ in self._admin.execute(ended)}
        wait_until(lambda: pids.isdisjoint(self._admin.execute(sessions)))

    def usage(self, options):
        sessions = "SELECT count(*) FROM pg_stat_activity WHERE usename = %s"
        return {"connections": self._admin.execute(sessions, [USER]).fetchone()[0]}

    @contextmanager
    def _revoked(self, privilege):
        found = self._admin.execute("SELECT schemaname FROM pg_tables WHERE tablename = 'messages'")
        tables = ", ".join(f"{schema}.messages" for (schema,) in found)
        rights = f"{privilege} ON {tables}"
        with self._changed("{}", f"REVOKE {rights} FROM {USER}", f"GRANT {rights} TO {USER}"):
            yield

    @contextmanager
    def _changed(self, statement, change, undo):
        self._admin.execute(statement.format(change))
        try:
            yield
        finally:
            self._admin.execute(statement.format(undo))
