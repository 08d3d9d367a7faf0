"""Endpoints to list, cancel, retry, discard and purge a work queue's jobs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import cast

from ...jobs.headers import SCHEDULE, SCHEDULE_DUE, SCHEDULE_TIMEZONE, Failures, read_progress
from ...jobs.names import SCHEDULE_ID
from ...jobs.requests import STATES, WAITING, JobRequest, Operation, parse_states
from ...model.contents import JobResult, Peek, PeekedMessage
from ...model.jobs import JobQueue, check_access
from ...model.vhost import VHost
from ..message_rows import RowFormat
from ..permissions import Need, through_channel
from ..request import ApiRequest, Handler, Resource
from ..to_json import Row
from .messages import PAGE_FIELDS, page_range, page_row


def _jobs(request: ApiRequest, state: str | None = None) -> object:
    queue, shown = request.names["queue"], RowFormat.from_fields(request.body)
    states = parse_states(state or request.body.fields.get("state"), STATES)
    asked = page_range(request, shown)
    message_id = request.body.text("message_id", "")
    listing = JobRequest("list", queue, message_id, states, asked["count"], asked["after"])
    result = job_page_row(partial(_perform, request), listing, shown, request.vhost())
    with request.vhost().lock:
        return result | {"counts": JobQueue.find(request.vhost(), queue).counts()}


def job_page_row(
    perform: Callable[[JobRequest], JobResult], listing: JobRequest, shown: RowFormat, vhost: VHost
) -> Row:
    """Return the JSON representation of a page of jobs. The first page also has the schedule."""
    page = cast("Peek", perform(listing))
    result = page_row(page, shown, vhost)
    for row, job in zip(cast("list[Row]", result["messages"]), page.messages, strict=True):
        row.update(Failures.read(listing.queue, job.state, job.properties.headers)._asdict())
        row["progress"] = read_progress(job.progress)
    if listing.after is None:
        search = replace(listing, message_id=SCHEDULE_ID, states=("delayed",))
        result["schedule"] = _schedule_row(
            [*cast("Peek", perform(search)).messages, *page.messages]
        )
    return result


def _schedule_row(jobs: list[PeekedMessage]) -> Row | None:
    waiting = (each.properties for each in jobs if each.state in {"delayed", "ready"})
    headers = next((each.headers for each in waiting if each.message_id == SCHEDULE_ID), None) or {}
    names = {"rule": SCHEDULE, "timezone": SCHEDULE_TIMEZONE, "next_run": SCHEDULE_DUE}
    return {key: str(headers.get(it)) for key, it in names.items()} if SCHEDULE in headers else None


def _change_job(operation: Operation, done: str, request: ApiRequest) -> object:
    request.body.ensure_keys("message_id")
    change = JobRequest(operation, request.names["queue"], request.body.text("message_id"))
    return {done: bool(_perform(request, change))}


def _purge_jobs(request: ApiRequest) -> object:
    states = parse_states(request.body.fields.get("state"), WAITING)
    return {"count": _perform(request, JobRequest("purge", request.names["queue"], states=states))}


def _perform(request: ApiRequest, job_request: JobRequest) -> JobResult:
    """Check and carry out a request. A deleted queue is found as long as it still has jobs."""
    vhost = request.vhost()
    if job_request.queue not in vhost.queues:
        with vhost.lock:
            if not any(JobQueue.find(vhost, job_request.queue).counts().values()):
                request.queue()  # raises
    with request.channel() as channel, vhost.lock:
        check_access(channel.connection, job_request)
    return request.broker.contents._run_job_request(job_request, vhost.name)


def _row(end: str, handler: Handler, fields: tuple[str, ...], *more: Need) -> Resource:
    """Return a route. `check_access` also requires read permission on the queue of failed jobs."""
    permission = through_channel(Need("read", "queue"), *more)
    return Resource("/queues/{vhost}/{queue}/" + end, {"POST": handler}, permission, fields=fields)


BY_ID = ("message_id",)
RESOURCES = (
    _row("jobs", _jobs, ("state", *BY_ID, *PAGE_FIELDS)),
    _row("delayed", partial(_jobs, state="delayed"), PAGE_FIELDS),
    _row("purge-jobs", _purge_jobs, ("state",)),
    _row("cancel", partial(_change_job, "cancel", "cancelled"), BY_ID),
    _row("retry", partial(_change_job, "retry", "retried"), BY_ID, Need("write", "amq.default")),
    _row("discard", partial(_change_job, "discard", "discarded"), BY_ID),
)
