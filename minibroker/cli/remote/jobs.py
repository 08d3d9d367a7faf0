"""The commands that list and cancel a worker's jobs."""

from __future__ import annotations

from argparse import Namespace
from datetime import timedelta
from typing import Any

from ...common.safe_text import printable
from ...common.unix_time import EPOCH
from .api import Api, NotFound, RequestRejected
from .text import print_json, table, terminal_width

PAGE_SIZE = 1000


def run_delayed(api: Api, options: Namespace) -> None:
    """Print a queue's delayed jobs, earliest first."""
    body: dict[str, Any] = {"decode": "summary"} | ({} if options.json else {"truncate": 0})
    jobs: list[Any] = []
    after = None
    while True:
        count = min(options.count - len(jobs), PAGE_SIZE)
        page = _request(api, options, "delayed", body | {"count": count, "after": after})
        jobs += page["messages"]
        if (after := page["next"]) is None or len(jobs) == options.count:
            break
    if options.json:
        print_json({"messages": jobs, "next": after})
        return
    rows = [
        [_local_time(each["due_at"]), dict(each["properties"]).get("message_id"), each["preview"]]
        for each in jobs
    ]
    lines = table(["due", "message ID", "body"], rows, terminal_width())
    print(*lines if jobs else ["no delayed jobs"], sep="\n")
    if after is not None:
        print("more jobs follow; raise --count to see them")


def run_cancel(api: Api, options: Namespace) -> int:
    """Cancel a job. Return 1 if it was not cancelled."""
    found = _request(api, options, "cancel", {"message_id": options.message_id})
    if options.json:
        print_json(found)
    elif found["cancelled"]:
        print(f"cancelled job {printable(options.message_id)}")
    else:
        raise RequestRejected(
            f"job {options.message_id!r} is not waiting for queue {options.name!r}, or a consumer "
            "has it"
        )
    return 0 if found["cancelled"] else 1


def _request(api: Api, options: Namespace, verb: str, body: dict[str, Any]) -> Any:
    path = "queues", options.vhost, options.name
    try:
        return api.request("POST", *path, verb, body=body, timeout=None)
    except NotFound:
        api.get(*path)  # raises if the queue is missing
        raise RequestRejected(
            f"{api.address} is RabbitMQ or an older MiniBroker, which cannot list or cancel jobs"
        ) from None


def _local_time(milliseconds: int) -> str:
    return (EPOCH + timedelta(milliseconds=milliseconds)).astimezone().isoformat(" ", "seconds")
