"""Inserts the messages that have a condition: see `minibroker.jobs.conditions`.

One statement checks the conditions, deletes the rows that the messages replace, and inserts them.
The statements use no `::`, so that they work with every library's placeholders.

A statement does not see concurrent inserts, so a unique job first locks its ID, in the same
transaction. The lock is a row with a negative `id`, which the second statement deletes. Advisory
locks would fill the server's lock table in a transaction with some thousands of jobs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b

from minibroker.jobs.conditions import OUTCOME, OUTPUT, RESCHEDULE, Condition
from minibroker.jobs.headers import SCHEDULE_DUE
from minibroker.jobs.requests import UNIQUE_SCOPES, WAITING
from minibroker.model.message import copy_message
from minibroker.wire.properties import CONDITION

from ...remote.driver import Outgoing
from . import statements
from .database import Parameter
from .job_statements import header_text, id_values, is_in, queue_values, with_id_key

_SAME_ID = f"""ANY(ARRAY(
    SELECT id FROM ({with_id_key("id, fields", "hashtext(new.id_key)")}) AS keyed
    WHERE strpos(fields, new.id_field) > 0))"""
_ROW = "SELECT FROM {schema}.messages WHERE id ="
_RUN = "id = new.run AND token = new.lease"
_FIRST_DEATH = "x-first-death-queue"
_IS_FAILED = f"""queue = $dead AND (strpos(fields, '{_FIRST_DEATH}') = 0
    OR strpos(fields, $own_death) > 0 OR strpos(fields, $retry) > 0)"""
"""The condition for a failed job, but not for another queue's dead letter in the same queue."""
_CHECKS = {
    # The lock keeps a worker from starting the duplicate before the caller's changes are committed.
    "waiting": ("false", f"NOT EXISTS ({_ROW} {_SAME_ID} AND {is_in(WAITING)} FOR SHARE)"),
    "unfinished": ("false", f"NOT EXISTS ({_ROW} {_SAME_ID} AND {is_in([*WAITING, 'running'])})"),
    OUTPUT: ("false", f"run IS NULL OR EXISTS (SELECT FROM {{schema}}.messages WHERE {_RUN})"),
    OUTCOME: (
        f"id = ANY(ARRAY(SELECT run FROM new)) AND EXISTS (SELECT FROM new WHERE {_RUN})",
        "run IN (SELECT id FROM ended)",
    ),
    RESCHEDULE: (
        f"""id = ANY(ARRAY(
            SELECT id FROM new, LATERAL (SELECT id FROM {{schema}}.messages WHERE id = {_SAME_ID}
                AND strpos(fields, new.due_header) > 0 OFFSET 0) AS same))
        AND {is_in(["delayed"])}""",
        "EXISTS (SELECT FROM ended)",
    ),
}
"""For each kind of condition: the rows to delete first, and the messages to insert then."""


@dataclass(slots=True)
class ConditionalPut:
    """Messages for one queue that have the same kind of condition."""

    kind: str
    work_queue: str
    queue: str
    batch: list[Outgoing] = field(default_factory=list)
    members: list[dict[str, Parameter]] = field(default_factory=list)
    """The details of each message's condition."""
    locks: set[int] = field(default_factory=set)
    """The `id` of each unique job's lock."""
    count: int = 0
    """The number of messages, including the duplicates."""
    _unique_ids: set[str] = field(default_factory=set)

    def add(self, outgoing: Outgoing, condition: Condition) -> None:
        """Add a message, unless it is a duplicate of an earlier one."""
        self.count += 1
        message_id = outgoing.message.properties.message_id or ""
        members = id_values(message_id) if message_id else {}
        if self.kind in UNIQUE_SCOPES:
            if message_id in self._unique_ids:
                return
            self._unique_ids.add(message_id)
            key = blake2b(ascii((self.work_queue, message_id)).encode(), digest_size=7)
            self.locks.add(-1 - int.from_bytes(key.digest()))
        elif self.kind == RESCHEDULE:
            members["due_header"] = header_text(SCHEDULE_DUE, condition.subject)
        elif condition.subject:  # see `runs.bind_condition`
            members |= {"run": condition.subject, "lease": condition.number}
        self.batch.append(outgoing)
        self.members.append(members | {"number": len(self.batch)})

    def lock_statement(self) -> str:
        """Return the statement that waits for the other senders of the unique jobs."""
        return f"""
INSERT INTO {{schema}}.messages (id, queue, body) OVERRIDING SYSTEM VALUE
SELECT id, '', '' FROM unnest({self._lock_ids}) AS id
ON CONFLICT (id) DO UPDATE SET queue = '' RETURNING 1"""

    @property
    def _lock_ids(self) -> str:
        return f"CAST(ARRAY{sorted(self.locks)} AS bigint[])"  # in order, to avoid a deadlock

    def clauses(self, precondition: str) -> str:
        """Return the `WITH` clauses that store the messages, unless `precondition` is false."""
        ended, check = _CHECKS[self.kind]
        is_replaced = f"(queue = $results OR {_IS_FAILED})" if self.locks else "queue = $results"
        # A worker must not wait for a transaction that is replacing the same result.
        lock = "" if self.locks else "FOR UPDATE SKIP LOCKED"
        is_accepted = "number IN (SELECT number FROM accepted)"
        return f"""
WITH new AS MATERIALIZED (
    SELECT * FROM json_to_recordset(CAST(CAST($rows AS text) AS json)) AS new (
        number integer, id_key text, id_field text, run bigint, lease bigint, due_header text)
    WHERE {precondition}),
unlocked AS (DELETE FROM {{schema}}.messages WHERE id = ANY({self._lock_ids})),
ended AS (DELETE FROM {{schema}}.messages WHERE {ended} RETURNING id),
accepted AS MATERIALIZED (SELECT * FROM new WHERE {check}),
replaced AS (
    DELETE FROM {{schema}}.messages WHERE id = ANY(ARRAY(
        SELECT id FROM accepted AS new, LATERAL (SELECT id FROM {{schema}}.messages
            WHERE id = {_SAME_ID} AND {is_replaced} OFFSET 0 {lock}) AS same))),
inserted AS ({statements.insert("$rows", "$bodies", "$channel", is_accepted)})"""

    def values(self, max_priorities: Mapping[str, int], channel: str) -> dict[str, Parameter]:
        """Return the parameters of `clauses`."""
        rows, bodies = statements.encode_rows(self.batch, max_priorities, self.members)
        death = header_text(_FIRST_DEATH, self.work_queue)
        own = queue_values(self.work_queue) | {"own_death": death}
        return own | {"rows": rows, "bodies": bodies, "channel": channel}


def split_conditional(batch: Sequence[Outgoing]) -> Iterator[ConditionalPut | list[Outgoing]]:
    """Yield a batch in order, in parts that one statement can store, without the conditions."""
    part: ConditionalPut | list[Outgoing] = []
    for each in batch:
        headers = dict(each.message.headers)
        if (condition := Condition.parse(headers.pop(CONDITION, None))) is None:
            if not isinstance(part, list):
                yield part
                part = []
            part.append(each)
            continue
        key = condition.kind, condition.queue, each.queue
        if isinstance(part, list) or (part.kind, part.work_queue, part.queue) != key:
            if part:
                yield part
            part = ConditionalPut(*key)
        properties = each.message.properties.replace(headers=headers or None)
        part.add(each._replace(message=copy_message(each.message, properties)), condition)
    yield part
