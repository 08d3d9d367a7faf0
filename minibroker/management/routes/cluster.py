"""What a cluster, or a plugin, would have more of: the answers of a RabbitMQ with one node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from starlette.responses import Response

from ..asked import Refused, bad_request, not_found
from ..resource import Resource
from .queues import find_queue

if TYPE_CHECKING:
    from ..asked import Asked

NOTHING = (
    "/shovels",
    "/shovels/{vhost}",
    "/federation-links",
    "/federation-links/{vhost}",
    "/stream/connections",
    "/stream/connections/{vhost}",
    "/stream/publishers",
    "/stream/publishers/{vhost}",
    "/stream/consumers",
    "/stream/consumers/{vhost}",
)
"""Lists in which there is never anything."""
REPLICAS = "/queues/quorum/{vhost}/{queue}/replicas"
ETS = ("ets", "ets/relative", "ets/{filter}", "ets/{filter}/relative")


def _nothing(asked: Asked) -> object:
    if "vhost" in asked.names:
        _ = asked.vhost  # 404 without one
    return []


def _status(asked: Asked) -> object:
    """The replicas of a quorum queue: this one, which has all that was written."""
    queue = find_queue(asked)
    if queue.kind != "quorum":
        raise bad_request(f"{queue.name!r:.300} is no quorum queue")
    written = ("Last Log Index", "Last Written", "Last Applied", "Commit Index")
    return [
        {
            "Node Name": asked.shown.node,
            "Raft State": "leader",
            "Membership": "voter",
            **dict.fromkeys(written, queue.seq),
            "Snapshot Index": 0,
            "Term": 1,
            "Machine Version": 0,
        }
    ]


def _act(asked: Asked) -> None:
    """Mirrors of a classic queue: there is none that could differ."""
    find_queue(asked)
    action = asked.text("action")
    if action not in {"sync", "cancel_sync"}:
        raise bad_request(f"unknown action {action!r:.100}")


def _grow(asked: Asked) -> None:
    """All replicas that this node can have are there."""
    if asked.names["node"] != asked.shown.node:
        raise not_found()


def _add_replica(asked: Asked) -> None:
    find_queue(asked)
    if asked.text("node") != asked.shown.node:
        raise Refused(503, "service_unavailable", "node_not_running")


def _delete_replica(asked: Asked) -> None:
    find_queue(asked)
    if asked.text("node") == asked.shown.node:
        raise Refused(503, "service_unavailable", "last_node")


def _tables(asked: Asked) -> object:
    """Erlang has tables in memory that it tells of."""
    if asked.names["node"] != asked.shown.node:
        raise not_found()
    return {"ets_tables_memory": "no_tables"}


RESOURCES = (
    *(Resource(path, {"GET": _nothing}) for path in NOTHING),
    Resource("/queues/quorum/{vhost}/{queue}/status", {"GET": _status}, "monitoring"),
    Resource("/queues/quorum/replicas/on/{node}/grow", {"POST": _grow}, "administrator"),
    Resource(
        "/queues/quorum/replicas/on/{node}/shrink",
        {"DELETE": lambda _: Response(status_code=202)},
        "administrator",
    ),
    Resource(f"{REPLICAS}/add", {"POST": _add_replica}, "administrator"),
    Resource(f"{REPLICAS}/delete", {"DELETE": _delete_replica}, "administrator"),
    *(Resource(f"/nodes/{{node}}/memory/{path}", {"GET": _tables}, "monitoring") for path in ETS),
    Resource("/queues/{vhost}/{queue}/actions", {"POST": _act}),
    Resource("/auth", {"GET": lambda _: {"oauth_enabled": False}}, needs=None),
)
