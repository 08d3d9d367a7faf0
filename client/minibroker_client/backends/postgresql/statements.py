"""The statements on the `messages` table, and the encoding of its rows.

A queue changes size faster than its statistics, so a statement's plan must not depend on them. Each
search has the order of its index and a limit. If the planner believes that the queue is shorter
than the limit, it reads and sorts the whole queue; see `first_rows`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from ...remote.driver import MAX_PREFETCH_BYTES, Leased, Outgoing
from ...remote.fields import PARSE_ERRORS, message_from_fields, message_to_fields
from .database import DURABLE_COMMIT, Row, escape
from .topology_table import STATE, VERSION

MAX_ID = 2**63 - 1
BATCH_SIZE = 2000
"""Rows to change per statement. A whole backlog could exceed the role's `statement_timeout`."""
RELEASE_SIZE, MIN_RELEASE_SIZE = 500, 20
"""The due rows that one poll makes ready, in total and at least for each queue."""
MAX_DELAY = 10**14
"""Milliseconds. A timestamp cannot be arbitrarily far in the future."""
MILLISECOND = "interval '1 millisecond'"
READY_ORDER = "priority DESC, id"
IS_DUE = "due <= statement_timestamp()"
IS_HELD = "id = ANY($1::bigint[]) AND token = ANY($2::bigint[])"
"""Each token is a random number plus the row's ID, so that it matches only its own lease."""


def first_rows(columns: str, condition: str, order: str, limit: object, lock: str = "") -> str:
    """Return a query for the first rows in an index.

    The planner cannot see the inner limit, so it prefers the index, which needs no sorting. The
    outer limit keeps the estimated cost below the threshold for JIT compilation.
    """
    return (
        f"SELECT * FROM (SELECT {columns} FROM {{schema}}.messages WHERE {condition} "
        f"ORDER BY {order} LIMIT (SELECT {limit}::integer) {lock}) AS head LIMIT {limit}"
    )


def insert(rows: str, bodies: str, channel: str, condition: str = "true") -> str:
    """Return the statement that inserts `encode_rows`, given the placeholders of its parameters.

    It uses neither arrays nor `::`, so that it works with every library's placeholders.
    """
    return f"""
INSERT INTO {{schema}}.messages (queue, priority, due, expires, fields, body)
SELECT queue, priority, clock_timestamp() + delay * {MILLISECOND}, expires, fields,
    substr(CAST({bodies} AS bytea), start, size)
FROM json_to_recordset(CAST(CAST({rows} AS text) AS json)) AS new (
    queue text, priority integer, delay bigint, expires bigint, fields text,
    start integer, size integer, number integer)
WHERE {condition}
RETURNING CASE WHEN CAST({channel} AS text) <> ''
    THEN CAST(pg_notify(CAST({channel} AS text), queue) AS text) END"""


PUT_RESULT = f"\nSELECT {VERSION}, {DURABLE_COMMIT} FROM {STATE} WHERE {{same_tables}}"
PUT = f"WITH inserted AS ({insert('$1', '$2', '$3', '{same_tables}')}){PUT_RESULT}"

_SKIP_LOCKED = "FOR UPDATE SKIP LOCKED"
_DUE_ROWS = first_rows("id", f"queue = name AND {IS_DUE}", "due", "$2", _SKIP_LOCKED)
POLL = f"""
WITH queues AS (SELECT unnest($1::text[]) AS name),
released AS (
    UPDATE {{schema}}.messages SET due = NULL
    WHERE id = ANY(ARRAY(SELECT id FROM queues, LATERAL ({_DUE_ROWS}) AS due_rows))
    RETURNING queue)
SELECT {VERSION}, name,
    name IN (SELECT queue FROM released) OR (
        SELECT id FROM {{schema}}.messages WHERE queue = name AND due IS NULL
        ORDER BY {READY_ORDER} LIMIT 1) IS NOT NULL,
    (SELECT ceil(extract(epoch FROM due - statement_timestamp()) * 1000)::bigint
        FROM {{schema}}.messages WHERE queue = name AND due IS NOT NULL ORDER BY due LIMIT 1)
FROM {STATE}, queues"""
"""Makes up to `$2` due rows of each queue ready. Returns whether it has ready rows, and the
milliseconds until more are due. They are negative if it has found due rows: more may be left.
"""


def _lease(ids: str) -> str:
    return f"""
UPDATE {{schema}}.messages
SET due = clock_timestamp() + $3 * {MILLISECOND}, token = $4 + id, deliveries = deliveries + 1
WHERE id = {ids}
RETURNING -priority, id, token, deliveries - 1, expires, fields, body"""


def _ids_within_size_limit(condition: str) -> str:
    columns = "id, priority, octet_length(body) AS size"
    head = first_rows(columns, condition, READY_ORDER, "$2", _SKIP_LOCKED)
    return f"""ANY(ARRAY(
    SELECT id FROM (
        SELECT id, sum(size) OVER (ORDER BY {READY_ORDER}) - size AS earlier FROM ({head}) AS sized
    ) AS totals WHERE earlier < {MAX_PREFETCH_BYTES}))"""


_IS_READY = "queue = $1 AND due IS NULL"
LEASE = _lease(_ids_within_size_limit(_IS_READY))
"""Leases up to `$2` rows of queue `$1` for `$3` milliseconds, with the random number `$4`."""
LEASE_ONE = _lease(
    f"(SELECT id FROM {{schema}}.messages WHERE {_IS_READY} "
    f"ORDER BY {READY_ORDER} LIMIT $2 {_SKIP_LOCKED})"
)
"""Replaces `LEASE` for one row, because it is quicker to plan."""
LEASE_BY_ID = _lease(_ids_within_size_limit(f"{_IS_READY} AND id = ANY($5::bigint[])"))
EXPIRY_TIMES = first_rows("id, expires", _IS_READY, READY_ORDER, "$2")
ACK = f"""
DELETE FROM {{schema}}.messages WHERE {IS_HELD}
RETURNING token, set_config('synchronous_commit', 'off', true)"""
"""The commit does not wait for the disk or a standby. Losing an ack only causes a redelivery."""
RENEW = f"""
UPDATE {{schema}}.messages SET due = clock_timestamp() + $3 * {MILLISECOND}
WHERE {IS_HELD} RETURNING token"""
NACK = f"""
UPDATE {{schema}}.messages SET due = clock_timestamp() + $3 * {MILLISECOND}, token = NULL
WHERE {IS_HELD} RETURNING CASE WHEN $4 <> '' THEN pg_notify($4, queue) END"""
ABANDON = f"""
UPDATE {{schema}}.messages SET due = NULL, token = NULL
WHERE queue = $1 AND due <= statement_timestamp() + $2 * {MILLISECOND} AND token = $3 + id"""
COUNT = f"""
SELECT (SELECT count(*) FROM {{schema}}.messages WHERE {_IS_READY})
    + (SELECT count(*) FROM {{schema}}.messages WHERE queue = $1 AND {IS_DUE})"""
LIMITED_COUNT = f"""
SELECT least($2::integer, count(*)) FROM (
    ({first_rows("id", _IS_READY, READY_ORDER, "$2")})
    UNION ALL ({first_rows("id", f"queue = $1 AND {IS_DUE}", "due", "$2")})) AS found"""


def _delete(condition: str, order: str) -> str:
    batch = first_rows("id", condition, order, BATCH_SIZE, "FOR UPDATE")
    return f"""
WITH gone AS (DELETE FROM {{schema}}.messages WHERE id = ANY(ARRAY({batch})) RETURNING 1)
SELECT count(*) FROM gone"""


PURGE = _delete(f"queue = $1 AND {IS_DUE}", "due"), _delete(_IS_READY, READY_ORDER)
_IS_OLD = "(id <= $2::bigint OR NOT EXISTS (SELECT FROM {schema}.topology WHERE digest = $3))"
DELETE = (
    _delete(f"queue = $1 AND due IS NOT NULL AND {_IS_OLD}", "due"),
    _delete(f"{_IS_READY} AND {_IS_OLD}", READY_ORDER),
)
"""Delete a queue's rows. If its topology entry `$3` exists, they keep the IDs above `$2`."""


def encode_rows(
    batch: Sequence[Outgoing],
    max_priorities: Mapping[str, int],
    more: Sequence[Mapping[str, object]] = (),
) -> tuple[str, bytes]:
    """Return a JSON array with an object for each message, and the concatenated bodies.

    `more` has further members for the objects.
    """
    rows: list[dict[str, object]] = []
    start = 1
    for queue, message, expires, delay in batch:
        size = len(message.body)
        rows.append({
            "queue": escape(queue),
            "priority": min(message.properties.priority or 0, max_priorities.get(queue, 0)),
            "delay": min(delay, MAX_DELAY) or None, "expires": expires,
            "fields": json.dumps(message_to_fields(message)), "start": start, "size": size,
        })  # fmt: skip
        start += size
    for row, members in zip(rows, more, strict=False):
        row.update(members)
    return json.dumps(rows), b"".join(each.message.body for each in batch)


def decode_rows(queue: str, rows: list[Row]) -> list[Leased]:
    """Decode and sort the rows that a lease has returned."""
    return [
        Leased(
            queue,
            (id_, token),
            message_from_fields(parse_fields(text), body, queue),
            count,
            expires,
        )
        for _, id_, token, count, expires, text, body in sorted(rows)
    ]


def parse_fields(text: str | None) -> dict[str, str]:
    """Parse the `fields` column. Another program may have omitted it, or stored other values."""
    try:
        return {
            name: value if isinstance(value, str) else json.dumps(value)
            for name, value in json.loads(text or "{}").items()
            if value is not None
        }
    except PARSE_ERRORS:
        return {"fields": str(text)}
