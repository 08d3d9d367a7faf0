"""The requests of the job commands, handled on PostgreSQL with the HTTP API's responses."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ...jobs.requests import STATES, WAITING, JobRequest, Operation, parse_states
from ...management.from_json import JsonObject
from ...management.message_rows import RowFormat
from ...management.routes.jobs import job_page_row
from ...management.to_json import Row
from ...model.contents import JobResult
from .session import Session


def _list(session: Session, name: str, body: Row, state: str | None = None) -> Row:
    states, shown = (
        parse_states(state or body["state"], STATES),
        RowFormat.from_fields(JsonObject(body)),
    )
    message_id = body.get("message_id", "")
    request = JobRequest("list", name, message_id, states, body["count"], body["after"])
    page = job_page_row(partial(_perform, session), request, shown, session.vhost)
    return page | {"counts": _perform(session, JobRequest("count", name))}


def _change(operation: Operation, done: str, session: Session, name: str, body: Row) -> Row:
    return {done: bool(_perform(session, JobRequest(operation, name, body["message_id"])))}


def _purge(session: Session, name: str, _body: Row) -> Row:
    return {"count": _perform(session, JobRequest("purge", name, states=WAITING))}


def _perform(session: Session, request: JobRequest) -> JobResult:
    if not session.connection.has_job_requests:
        raise ValueError("a list of URLs for this command cannot include another backend")
    session.queue(request.queue)  # raises if it is missing
    return session.connection.run_job_request(request)


JOB_ACTIONS: dict[str, Callable[[Session, str, Row], Row]] = {
    "jobs": _list,
    "delayed": partial(_list, state="delayed"),
    "purge-jobs": _purge,
    "cancel": partial(_change, "cancel", "cancelled"),
    "retry": partial(_change, "retry", "retried"),
    "discard": partial(_change, "discard", "discarded"),
}
"""The handler for the last segment of each request's path."""
