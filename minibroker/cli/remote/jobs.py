"""The commands that list and change a worker's jobs."""

from __future__ import annotations

import json
from argparse import Namespace
from datetime import timedelta
from typing import Any

from ...admin.api import Api, NotFound, RequestRejected
from ...common.safe_text import printable
from ...common.unix_time import EPOCH
from .text import print_json, table, terminal_width, truncate

PAGE_SIZE = 1000
MAX_TEXT_WIDTH = 60
NOT_FAILED = "queue {queue!r} has no failed job {job!r}"
NOT_CANCELLABLE = (
    "job {job!r} is not waiting for queue {queue!r}, is running in a handler without keep=, or is "
    "the next run of a schedule"
)
CHANGES = {
    "cancel": ("cancelled", NOT_CANCELLABLE),
    "retry": ("retried", NOT_FAILED),
    "discard": ("discarded", NOT_FAILED),
}
"""For each command, the field of its response and the error if that is false."""


def run_jobs(api: Api, options: Namespace) -> None:
    """Print the counts of a queue's jobs by state, its next scheduled run, and the jobs."""
    selected = {"message_id": options.id} if options.id else {}
    found = _list(api, options, "jobs", {"state": options.state, **selected})
    if selected and not found["messages"]:
        raise RequestRejected(f"queue {options.name!r} has no job {options.id!r}")
    if options.json:
        print_json(found)
        return
    print(", ".join(f"{count} {state}" for state, count in found["counts"].items()))
    if (schedule := found["schedule"]) is not None:
        text = "schedule {rule} ({timezone}), next run at {next_run}"
        print(printable(text.format_map(schedule)))
    titles = ["state", "message ID", "attempts", "due", "last error", "body"]
    rows = [
        [
            job["state"], _id_of(job), job["attempts"], _due_time(job), _cell(job["error"]),
            _cell(None if job["state"] == "done" else job["preview"]), _progress_or_result(job),
        ]
        for job in found["messages"]
    ]  # fmt: skip
    if any(row[-1] for row in rows):
        titles.append("progress or result")
    rows = [row[: len(titles)] for row in rows]
    _print_table(titles, rows, found["next"], None)  # fitting the terminal would cut the IDs


def _progress_or_result(job: Any) -> str:
    if job["state"] == "done":
        return _cell(job["preview"])
    return "" if job["progress"] is None else _cell(json.dumps(job["progress"], ensure_ascii=False))


def _cell(text: str | None) -> str:
    return truncate(text or "", MAX_TEXT_WIDTH)


def run_delayed(api: Api, options: Namespace) -> None:
    """Print a queue's delayed jobs, earliest first."""
    found = _list(api, options, "delayed", {})
    if options.json:
        print_json({"messages": found["messages"], "next": found["next"]})
    elif found["messages"]:
        rows = [[_due_time(job), _id_of(job), job["preview"]] for job in found["messages"]]
        _print_table(["due", "message ID", "body"], rows, found["next"], terminal_width())
    else:
        print("no delayed jobs")


def run_change(api: Api, options: Namespace) -> int:
    """Cancel, retry or discard a job. Return 1 if it is not in a state that allows that."""
    done, obstacle = CHANGES[options.command]
    field = "message_id" if options.ref is None else "ref"
    job = getattr(options, field)
    found = _request(api, options, options.command, {field: job})
    if options.json:
        print_json(found)
    elif found[done]:
        print(f"{done} job {printable(job)}")
    else:
        if options.command == "retry" and not api.is_backend:
            obstacle += "; to repeat a Celery task, resend it in the web UI"
        raise RequestRejected(obstacle.format(job=job, queue=options.name))
    return 0 if found[done] else 1


def purge_waiting_jobs(api: Api, options: Namespace) -> None:
    """Delete a queue's delayed, ready and retrying jobs."""
    found = _request(api, options, "purge-jobs", {})
    if options.json:
        print_json(found)
    else:
        print(f"purged the waiting jobs of queue {printable(options.name)}: {found['count']}")


def _list(api: Api, options: Namespace, verb: str, fields: dict[str, Any]) -> dict[str, Any]:
    """Fetch pages until there are `--count` jobs, and return them as one page."""
    body = fields | {"decode": "summary"} | ({} if options.json else {"truncate": 0})
    jobs: list[Any] = []
    after = schedule = None
    while True:
        count = min(options.count - len(jobs), PAGE_SIZE)
        page = _request(api, options, verb, body | {"count": count, "after": after})
        jobs += page["messages"]
        schedule = page.get("schedule", schedule)
        if (after := page["next"]) is None or len(jobs) == options.count:
            return {"counts": page["counts"], "schedule": schedule, "messages": jobs, "next": after}


def _print_table(
    titles: list[str], rows: list[list[Any]], following: str | None, width: int | None
) -> None:
    if rows:
        print(*table(titles, rows, width), sep="\n")
    if following is not None:
        print("more jobs follow; raise --count to see them")


def _request(api: Api, options: Namespace, verb: str, body: dict[str, Any]) -> Any:
    path = "queues", options.vhost, options.name
    try:
        return api.request("POST", *path, verb, body=body, timeout=None)
    except NotFound:
        api.get(*path)  # raises if the queue is missing
        raise RequestRejected(
            f"{api.address} is RabbitMQ, and this command requires MiniBroker"
        ) from None


def _id_of(job: Any) -> Any:
    return dict(job["properties"]).get("message_id")


def _due_time(job: Any) -> str:
    if "due_at" not in job:
        return ""
    return (EPOCH + timedelta(milliseconds=job["due_at"])).astimezone().isoformat(" ", "seconds")
