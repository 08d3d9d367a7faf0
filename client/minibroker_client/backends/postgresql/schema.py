"""The tables, and their creation. docs/backends/postgresql.md repeats the SQL.

`state` has one row, with the format version of the tables and the version of the topology. In
`messages`, `due` is null for a ready message, and otherwise the end of its delay or lease. The two
kinds have separate indexes, so that neither slows the search for the other. Queue names and
topology entries are stored in the form that `escape` returns.

The index `by_id` only saves time, so tables that were created without it have the same format.
"""

from __future__ import annotations

import logging
import re
import time
from math import inf

from ...remote.driver import DriverError
from ...transport.base import Address
from .database import LOCK_NOT_AVAILABLE, Database, StatementError

logger = logging.getLogger(__name__)
DEFAULT_NAME = "minibroker"
FORMAT = 1
CREATE_SCHEMA = "CREATE SCHEMA {schema};\n"
HAS_ID = """strpos(fields, '"message_id"') > 0"""
ID_KEY = """hashtext(CASE
    WHEN octet_length(fields) = length(fields) AND split_part(fields, '"message_id"', 3) = ''
    THEN split_part(split_part(fields, '"message_id": "', 2), '"', 1) ELSE '' END)"""
"""The hash of a row's ID as `json.dumps` writes it, up to its first quote. For another program's
row that may have a different format, it is the hash of an empty string.
"""
ID_INDEX = f"by_id ON {{schema}}.messages ({ID_KEY}, queue)\n    WHERE {HAS_ID}"
CREATE_TABLES = (
    """\
CREATE TABLE {schema}.state (
    format integer PRIMARY KEY, epoch bigint NOT NULL DEFAULT random() * 1e15,
    changes bigint NOT NULL DEFAULT 0, stamp bigint NOT NULL DEFAULT 0);
INSERT INTO {schema}.state VALUES (1);
CREATE TABLE {schema}.topology (digest text PRIMARY KEY, key text NOT NULL, value text NOT NULL);
CREATE TABLE {schema}.clients (
    id text PRIMARY KEY, value text NOT NULL, until timestamptz NOT NULL);
CREATE TABLE {schema}.messages (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, queue text COLLATE "C" NOT NULL,
    priority integer NOT NULL DEFAULT 0, due timestamptz, expires bigint, token bigint,
    deliveries integer NOT NULL DEFAULT 0, fields text, body bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000,
        vacuum_index_cleanup = on);
CREATE INDEX ready ON {schema}.messages (queue, priority DESC, id) WHERE due IS NULL;
CREATE INDEX waiting ON {schema}.messages (queue, due) WHERE due IS NOT NULL;
"""
    f"CREATE INDEX {ID_INDEX};\n"
)
"""By default, autovacuum waits until a fifth of a table is dead, and skips the indexes if few pages
have dead rows. Every lease would pass those index entries, so its cost would grow with the backlog.
"""
ADD_ID_INDEX = f"""
SET LOCAL lock_timeout = '200ms'; SET LOCAL statement_timeout = '5s';
CREATE INDEX IF NOT EXISTS {ID_INDEX}"""
"""This blocks writers, so it neither waits for an open transaction nor runs for long."""
MAX_INDEXED_SIZE = 256 << 20
"""The size of a table whose index an operator must add, in bytes."""
INDEX_RETRY_INTERVAL = 60.0
ALREADY_EXISTS = frozenset({"23505", "42710", "42P06", "42P07"})
"""The SQLSTATEs of a creation that another client has just committed."""
INSPECT = """
SELECT max(format), (
    SELECT string_agg(name, ', ') FROM unnest('{clients,messages,state,topology}'::text[]) AS name
    WHERE NOT EXISTS (
        SELECT FROM pg_index WHERE indrelid = to_regclass('{schema}.' || name) AND indisunique)),
    '{schema}.state'::regclass::bigint
FROM {schema}.state"""
"""Returns the format, the names of the tables that have no key, and the OID of `state`."""


class Schema:
    """The schema that the `prefix` option names."""

    def __init__(self, address: Address) -> None:
        self.name = str(address.options.get("prefix") or DEFAULT_NAME)
        """The name of the schema, and of the channel for notifications."""
        if not re.fullmatch(r"[A-Za-z0-9_.-]{1,63}", self.name):
            raise ValueError(
                "prefix is the name of a PostgreSQL schema: use up to 63 ASCII letters, digits, "
                f"'_', '.' and '-', got {self.name!r}"
            )
        self.quoted = f'"{self.name}"'
        self._may_create = address.options.get("create", True)
        self._same_tables = "true"
        self._next_index_check = 0.0

    def sql(self, template: str) -> str:
        """Replace `{schema}` and `{same_tables}`. An identifier cannot be a parameter.

        With `create=False`, the condition `{same_tables}` is false once a restore has replaced the
        tables. The planner evaluates it.
        """
        return template.replace("{same_tables}", self._same_tables).replace("{schema}", self.quoted)

    def prepare(self, database: Database) -> None:
        """Create the tables unless they exist, and check their format and keys."""
        # `CREATE INDEX IF NOT EXISTS` would wait for every open transaction that has sent a job.
        has_schema, has_tables = self._find(database)
        if not has_tables:
            self._create(database, has_schema)
        [(found, without_key, oid)] = database.run(self.sql(INSPECT))
        # `pg_restore` adds the keys last, and fails if a client has written a duplicate row.
        if without_key and not self._may_create and found in {None, FORMAT}:
            raise DriverError(
                f"PostgreSQL: tables in schema {self.name!r} have no primary key ({without_key}). "
                "Wait for the restore to finish, or add the keys in docs/backends/postgresql.md"
            )
        if not self._may_create:
            self._same_tables = f"CAST('{self.quoted}.state' AS regclass) = CAST({oid} AS oid)"
        if found is None:  # the tables were truncated
            restore = "INSERT INTO {schema}.state VALUES ($1) ON CONFLICT DO NOTHING"
            database.run(self.sql(restore), FORMAT)
        elif found != FORMAT:
            raise DriverError(
                f"PostgreSQL: the tables in schema {self.name!r} have format {found}, but this "
                f"version supports only format {FORMAT}: upgrade MiniBroker"
            )

    def ensure_id_index(self, database: Database) -> None:
        """Add `by_id` to tables that lack it, or else log how an operator can."""
        if time.monotonic() < self._next_index_check:
            return
        self._next_index_check = inf
        query = "SELECT to_regclass($1 || '.by_id') IS NULL, pg_relation_size($1 || '.messages')"
        [(is_missing, size)] = database.run(query, self.quoted)
        if not is_missing:
            return
        obstacle = "the table is large" if self._may_create else "create=False is set"
        if self._may_create and size <= MAX_INDEXED_SIZE:
            try:
                database.run_script(self.sql(ADD_ID_INDEX))
                return
            except StatementError as error:
                if error.sqlstate in {LOCK_NOT_AVAILABLE, *ALREADY_EXISTS}:
                    self._next_index_check = time.monotonic() + INDEX_RETRY_INTERVAL
                    return
                obstacle = str(error)
        logger.warning(
            "each search for a job's ID reads all messages, because the index for that cannot be "
            "added now (%s). As the table's owner, run: CREATE INDEX CONCURRENTLY %s",
            obstacle, " ".join(self.sql(ID_INDEX).split()),
        )  # fmt: skip

    def _find(self, database: Database) -> tuple[bool, bool]:
        [(has_schema, has_tables)] = database.run(
            "SELECT to_regnamespace($1) IS NOT NULL, to_regclass($1 || '.state') IS NOT NULL",
            self.quoted,
        )
        return has_schema, has_tables

    def _create(self, database: Database, has_schema: bool) -> None:
        advice = "Create them with the SQL in docs/backends/postgresql.md"
        tables = f"the tables in schema {self.name!r}"
        if not self._may_create:
            raise DriverError(f"PostgreSQL: {tables} are missing (create=False). {advice}")
        try:
            database.run_script(self.sql(("" if has_schema else CREATE_SCHEMA) + CREATE_TABLES))
        except StatementError as error:
            if error.sqlstate not in ALREADY_EXISTS or not self._find(database)[1]:
                raise DriverError(f"{error}; cannot create {tables}. {advice}") from error
