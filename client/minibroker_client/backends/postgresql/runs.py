"""The progress and cancellation of running jobs, whose rows this connection has leased.

A run is cancelled by deleting its row. Its progress is a member of the row's `fields`, with the
number of the delivery, so that the next run does not inherit it. Callers must hold the lock.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from math import inf
from typing import cast

from minibroker.jobs.conditions import OUTCOME, OUTPUT, Condition
from minibroker.jobs.requests import JobRequest
from minibroker.model.job_runs import find_runner, parse_report

from ...remote.fields import message_to_fields
from ..core.connection import BackendConnection
from ..core.stored_queue import BackendEntry
from . import job_statements
from .database import Row, array
from .statements import parse_fields

PROGRESS = "progress"


def bind_condition(backend: BackendConnection, condition: Condition) -> Condition:
    """Replace a condition's runner and delivery tag with the row's ID and the lease's token."""
    if condition.kind not in {OUTCOME, OUTPUT} or not condition.subject:
        return condition
    runner = find_runner(backend.vhost, condition.subject, condition.queue)
    entry = runner and runner.run(condition.number)
    if not isinstance(entry, BackendEntry):
        return condition._replace(subject="0")  # no row has this ID
    if condition.kind == OUTCOME:
        _forget_lease(backend, entry)
    row_id, token = entry.lease.token
    return condition._replace(subject=str(row_id), number=token)


def report(
    backend: BackendConnection, request: JobRequest, query: Callable[..., list[Row]]
) -> list[int]:
    """Store the progress of a runner's jobs, and return the tags of those whose rows are gone."""
    if (runner := find_runner(backend.vhost, request.message_id, request.queue)) is None:
        return []
    runs = cast("dict[int, BackendEntry]", dict(runner.channel._unacked))
    rows = [
        _with_progress(runs[tag], text)
        for tag, text in parse_report(request.after or "").items()
        if tag in runs
    ]
    ids = array([each.lease.token[0] for each in runs.values()])
    existing = {row[0] for row in query(job_statements.REPORT, ids=ids, rows=json.dumps(rows))}
    cancelled = [tag for tag, each in runs.items() if each.lease.token[0] not in existing]
    for tag in cancelled:
        _forget_lease(backend, runs[tag])
    return cancelled


def progress_in(fields: str | None, deliveries: int) -> str | None:
    """Return the JSON text that a row's current run has reported."""
    delivery, _, text = parse_fields(fields).get(PROGRESS, "").partition(" ")
    return text if delivery == str(deliveries) else None


def _with_progress(entry: BackendEntry, text: str) -> dict[str, object]:
    lease = entry.lease
    fields = message_to_fields(lease.message) | {PROGRESS: f"{lease.deliveries + 1} {text}"}
    return {"id": lease.token[0], "token": lease.token[1], "fields": json.dumps(fields)}


def _forget_lease(backend: BackendConnection, entry: BackendEntry) -> None:
    """Neither renew nor ack a lease whose row is deleted, so that it is not reported as lost."""
    backend.leases.held.pop(id(entry.lease), None)
    entry.lost, entry.deadline = False, inf
