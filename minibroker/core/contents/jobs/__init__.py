"""Lists and changes the jobs of a work queue. `model.jobs` defines where they are.

Each operation is a generator that yields after a bounded amount of work. The broker lock must be
held while it runs, and may be released at each `yield`.
"""

from __future__ import annotations

from ....common.job_requests import JobRequest
from ....model.contents import JobResult
from ....model.jobs import JobQueue
from ....model.vhost import VHost
from .cancelling import cancel_job
from .changing import discard_job, purge_jobs, retry_job
from .listing import list_jobs
from .scanning import Steps


def run_request(vhost: VHost, request: JobRequest) -> Steps[tuple[JobResult, bool]]:
    """Return the result of a request, and whether it has changed a job."""
    parts = JobQueue.find(vhost, request.queue)
    match request.operation:
        case "list":
            return (yield from list_jobs(parts, request)), False
        case "count":
            return parts.counts(), False
        case "cancel":
            removed, may_run = yield from cancel_job(vhost, request.queue, request.message_id)
            return 0 if may_run else removed, removed > 0
        case "retry":
            count = yield from retry_job(parts, request.message_id)
        case "discard":
            count = yield from discard_job(parts, request.message_id)
        case _:
            count = purge_jobs(parts, request.states)
    return count, count > 0
