"""Cluster, plugin and feature flag endpoints, which respond as one RabbitMQ node
without plugins.
"""

from __future__ import annotations

from ...model.queues import KINDS
from ..errors import ApiError, bad_request, or_not_found
from ..request import ApiRequest, ApiResponse, Resource

PLUGIN_LISTS = (
    "/shovels",
    "/federation-links",
    "/stream/connections",
    "/stream/publishers",
    "/stream/consumers",
)
"""Lists that are always empty."""
REPLICAS = "/queues/quorum/{vhost}/{queue}/replicas"
REPLICAS_ON = "/queues/quorum/replicas/on"
ETS = ("ets", "ets/relative", "ets/{filter}", "ets/{filter}/relative")
"""The paths for Erlang's in-memory (ETS) tables."""


def _empty(request: ApiRequest) -> object:
    request.vhosts()  # raises 404 if the path names an unknown virtual host
    return []


def _feature_flags(_: ApiRequest) -> object:
    """List the queue types as feature flags, which RabbitMQ once required to be enabled."""
    return [
        {
            "name": f"{kind}_queue",
            "desc": f"Support queues of type `{kind}`",
            "doc_url": "",
            "state": "enabled",
            "stability": "stable",
            "provided_by": "rabbit",
            "require_level": "none",
            "experiment_level": "supported",
            "callbacks": [],
        }
        for kind in KINDS
        if kind != "classic"
    ]


def _enable_feature(request: ApiRequest) -> None:
    if request.names["name"] not in {f"{kind}_queue" for kind in KINDS}:
        raise bad_request("unknown feature flag")


def _quorum_status(request: ApiRequest) -> object:
    """List a quorum queue's replicas: only this node, which is always up to date."""
    queue = or_not_found(request.vhost("monitoring").queues.get(request.names["queue"]))
    if queue.kind != "quorum":
        raise bad_request(f"{queue.name!r:.300} is not a quorum queue")
    written = ("Last Log Index", "Last Written", "Last Applied", "Commit Index")
    return [
        {
            "Node Name": request.node.name,
            "Raft State": "leader",
            "Membership": "voter",
            **dict.fromkeys(written, queue.seq),
            "Snapshot Index": 0,
            "Term": 1,
            "Machine Version": 0,
        }
    ]


def _sync_mirrors(request: ApiRequest) -> None:
    """Validate the request and do nothing, because classic queues have no mirrors here."""
    request.queue()
    action = request.body.text("action")
    if action not in {"sync", "cancel_sync"}:
        raise bad_request(f"unknown action {action!r:.100}")


def _add_replica(request: ApiRequest) -> None:
    request.queue()
    if request.body.text("node") != request.node.name:
        raise ApiError(503, "service_unavailable", "node_not_running")


def _delete_replica(request: ApiRequest) -> None:
    request.queue()
    if request.body.text("node") == request.node.name:
        raise ApiError(503, "service_unavailable", "last_node")


def _shrink(_: ApiRequest) -> object:
    return ApiResponse(202)


def _ets(_: ApiRequest) -> object:
    return {"ets_tables_memory": "no_tables"}


RESOURCES = (
    Resource("/feature-flags", {"GET": _feature_flags}, "administrator"),
    Resource("/feature-flags/{name}/enable", {"PUT": _enable_feature}, "administrator"),
    Resource("/deprecated-features", {"GET": _empty}, "administrator"),
    Resource("/deprecated-features/used", {"GET": _empty}, "administrator"),
    # With a single node, queues are always balanced and have all possible replicas.
    Resource("/rebalance/queues", {"POST": lambda _: None}, "administrator"),
    Resource("/extensions", {"GET": _empty}),
    *(Resource(path + end, {"GET": _empty}) for path in PLUGIN_LISTS for end in ("", "/{vhost}")),
    Resource("/queues/quorum/{vhost}/{queue}/status", {"GET": _quorum_status}),
    Resource(REPLICAS_ON + "/{node}/grow", {"POST": lambda _: None}, "administrator"),
    Resource(REPLICAS_ON + "/{any_node}/shrink", {"DELETE": _shrink}, "administrator"),
    Resource(f"{REPLICAS}/add", {"POST": _add_replica}, "administrator"),
    Resource(f"{REPLICAS}/delete", {"DELETE": _delete_replica}, "administrator"),
    *(Resource("/nodes/{node}/memory/" + path, {"GET": _ets}, "monitoring") for path in ETS),
    Resource("/queues/{vhost}/{queue}/actions", {"POST": _sync_mirrors}),
    Resource("/auth", {"GET": lambda _: {"oauth_enabled": False}}, required_tag=None),
)
