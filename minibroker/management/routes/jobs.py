"""Endpoints to list, search, cancel, retry, discard and purge a work queue's jobs."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import cast

from ...core.contents.jobs.purging import last_refs
from ...core.refs import Ref
from ...errors import AccessRefused, NotAllowed
from ...jobs.headers import SCHEDULE, SCHEDULE_DUE, SCHEDULE_TIMEZONE, Failures, read_progress
from ...jobs.names import SCHEDULE_ID
from ...jobs.requests import STATES, WAITING, JobRequest, JobState, Operation, parse_states
from ...model.contents import JobResult, Peek, PeekedMessage
from ...model.jobs import JobQueue, check_access, work_queue_names
from ...model.vhost import VHost
from ..errors import bad_request
from ..message_filter import MessageFilter
from ..message_rows import RowFormat
from ..permissions import MANAGEMENT, Need, through_channel
from ..request import ApiRequest, Handler, Resource
from ..to_json import Row
from .messages import PAGE_FIELDS, page_range, page_row

SEARCH_BATCH = 500
"""The number of jobs that one request of a search examines."""
DUE_RUN_DEPTH = 10
"""The number of ready jobs among which the list of work queues looks for a schedule's run."""

type Perform = Callable[[JobRequest], JobResult]


def _jobs(request: ApiRequest, state: str | None = None) -> object:
    queue, shown = request.names["queue"], RowFormat.from_fields(request.body)
    states = parse_states(state or request.body.fields.get("state"), STATES)
    asked, criteria = page_range(request, shown), MessageFilter.from_fields(request.body.fields)
    message_id = request.body.text("message_id", "")
    listing = JobRequest("list", queue, message_id, states, asked["count"], asked["after"])
    perform = partial(_perform, request)
    result = job_page_row(perform, listing, shown, request.vhost(), criteria)
    with request.vhost().lock:
        parts = JobQueue.find(request.vhost(), queue)
        return result | {
            "counts": parts.counts(),
            "last_refs": list(map(str, last_refs(parts, states))),
            "can_cancel_running": any(it.queue == queue for it in parts.vhost.runners.values()),
        }


def job_page_row(
    perform: Perform,
    listing: JobRequest,
    shown: RowFormat,
    vhost: VHost,
    criteria: MessageFilter | None = None,
) -> Row:
    """Return the JSON representation of a page of jobs. The first page also has the schedule."""
    page = _search(perform, listing, criteria) if criteria else cast("Peek", perform(listing))
    result = page_row(page, shown, vhost)
    for row, job in zip(cast("list[Row]", result["messages"]), page.messages, strict=True):
        row.update(Failures.read(listing.queue, job.state, job.properties.headers)._asdict())
        row["progress"] = read_progress(job.progress)
    if listing.after is None:
        result["schedule"] = _schedule_row([*_next_run(perform, listing.queue), *page.messages])
    return result


def _search(perform: Perform, listing: JobRequest, criteria: MessageFilter) -> Peek:
    """Return the matches among the next jobs. The page may be empty although more jobs follow."""
    page = cast("Peek", perform(replace(listing, count=SEARCH_BATCH)))
    places = [at for at, job in enumerate(page.messages) if criteria.matches(job)]
    if len(places) > listing.count:  # only the broker knows the cursor of a shorter page
        page = cast("Peek", perform(replace(listing, count=places[listing.count])))
        places = [at for at, job in enumerate(page.messages) if criteria.matches(job)]
    return Peek([page.messages[at] for at in places], page.next, len(page.messages))


def _next_run(perform: Perform, queue: str) -> list[PeekedMessage]:
    """Return a schedule's next run, if it is not due yet."""
    return cast("Peek", perform(JobRequest("list", queue, SCHEDULE_ID, ("delayed",), 1))).messages


def _schedule_row(jobs: list[PeekedMessage]) -> Row | None:
    waiting = (each.properties for each in jobs if each.state in {"delayed", "ready"})
    headers = next((each.headers for each in waiting if each.message_id == SCHEDULE_ID), None) or {}
    names = {"rule": SCHEDULE, "timezone": SCHEDULE_TIMEZONE, "next_run": SCHEDULE_DUE}
    return {key: str(headers.get(it)) for key, it in names.items()} if SCHEDULE in headers else None


def _job_queues(request: ApiRequest) -> object:
    """List the work queues with their counts, and the schedules that the user may read."""
    rows: list[Row] = []
    for vhost in request.vhosts():
        vhost.release_overdue(demand="count")
        with vhost.lock:
            names = work_queue_names(vhost)
        rows += [_job_queue_row(request, vhost, name) for name in names]
    return rows


def _job_queue_row(request: ApiRequest, vhost: VHost, name: str) -> Row:
    perform = partial(request.broker.contents._run_job_request, vhost=vhost.name, waits=False)
    counts = cast("dict[JobState, int]", perform(JobRequest("count", name)))
    jobs: list[PeekedMessage] = []
    with suppress(AccessRefused, NotAllowed):
        request.access(vhost).check("read", "queue", name)
        if counts["delayed"] or (counts["ready"] and vhost.broker.overdue):
            jobs += _next_run(perform, name)
        if counts["ready"]:  # a run that is due waits among few other jobs
            due = JobRequest("list", name, states=("ready",), count=DUE_RUN_DEPTH)
            jobs += cast("Peek", perform(due)).messages
    row = {"vhost": vhost.name, "name": name, "exists": name in vhost.queues, "counts": counts}
    return row | {"schedule": _schedule_row(jobs)}


def _change_job(operation: Operation, done: str, request: ApiRequest) -> object:
    body, queue = request.body, request.names["queue"]
    if "ref" not in body.fields:
        body.ensure_keys("message_id")
        change = JobRequest(operation, queue, body.text("message_id"))
        return {done: bool(_perform(request, change))}
    if "message_id" in body.fields:
        raise bad_request("specify either message_id or ref")
    _check(request, JobRequest(operation, queue))
    ref = Ref.parse(body.fields["ref"])
    return {done: request.broker.contents._change_job(request.vhost(), queue, operation, ref)}


def _purge_jobs(request: ApiRequest) -> object:
    body, queue = request.body, request.names["queue"]
    purge = JobRequest("purge", queue, states=parse_states(body.fields.get("state"), WAITING))
    if not {"up_to", "limit"} & body.fields.keys():
        return {"count": _perform(request, purge)}
    body.ensure_keys("up_to", "limit")
    bounds, limit = body.fields["up_to"], body.number("limit")
    if len(purge.states) != 1 or not isinstance(bounds, list) or limit < 1:
        raise bad_request("expected one state, its last_refs as up_to, and a limit of at least 1")
    _check(request, purge)
    selection = purge.states[0], list(map(Ref.parse, bounds)), limit
    return {"count": request.broker.contents._purge_jobs(request.vhost(), queue, *selection)}


def _perform(request: ApiRequest, job_request: JobRequest) -> JobResult:
    _check(request, job_request)
    return request.broker.contents._run_job_request(job_request, request.vhost().name)


def _check(request: ApiRequest, job_request: JobRequest) -> None:
    """Raise unless a request is allowed. A deleted queue is found as long as it still has jobs."""
    vhost = request.vhost()
    if job_request.queue not in vhost.queues:
        with vhost.lock:
            if not any(JobQueue.find(vhost, job_request.queue).counts().values()):
                request.queue()  # raises
    with request.channel() as channel, vhost.lock:
        check_access(channel.connection, job_request)


def _row(end: str, handler: Handler, fields: tuple[str, ...], *more: Need) -> Resource:
    """Return a route. `check_access` also requires read permission on the queue of failed jobs."""
    permission = through_channel(Need("read", "queue"), *more)
    return Resource("/queues/{vhost}/{queue}/" + end, {"POST": handler}, permission, fields=fields)


BY_ID = ("message_id", "ref")
RESOURCES = (
    Resource("/job-queues", {"GET": _job_queues}, MANAGEMENT, fields=()),
    _row("jobs", _jobs, ("state", "message_id", "query", *PAGE_FIELDS)),
    _row("delayed", partial(_jobs, state="delayed"), PAGE_FIELDS),
    _row("purge-jobs", _purge_jobs, ("state", "up_to", "limit")),
    _row("cancel", partial(_change_job, "cancel", "cancelled"), BY_ID),
    _row("retry", partial(_change_job, "retry", "retried"), BY_ID, Need("write", "amq.default")),
    _row("discard", partial(_change_job, "discard", "discarded"), BY_ID),
)
