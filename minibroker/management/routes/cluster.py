"""Cluster, plugin and feature flag endpoints, as on one RabbitMQ node without plugins."""

from __future__ import annotations

import re

from ..errors import ApiError, bad_request
from ..permissions import ADMINISTRATOR, MANAGEMENT, MONITORED_VHOSTS, MONITORING, PUBLIC
from ..request import ApiRequest, ApiResponse, Resource
from ..to_json import Row

PLUGIN_LISTS = (
    "/stream/connections",
    "/stream/publishers",
    "/stream/consumers",
)
"""Lists that are always empty."""
REPLICAS = "/queues/quorum/{vhost}/{queue}/replicas"
REPLICAS_ON = "/queues/quorum/replicas/on"
ETS = ("ets", "ets/relative", "ets/{filter}", "ets/{filter}/relative")
"""The paths for Erlang's in-memory (ETS) tables."""
FEATURE_FLAGS = {
    (3, 0): "classic_mirrored_queue_version implicit_default_bindings maintenance_mode_status "
    "quorum_queue stream_queue user_limits virtual_host_metadata drop_unroutable_metric "
    "empty_basic_get_metric",
    (3, 13): "classic_queue_type_delivery_support direct_exchange_routing_v2 feature_flags_v2 "
    "khepri_db listener_records_in_ets message_containers message_containers_deaths_v2 "
    "quorum_queue_non_voters restart_streams stream_filtering stream_sac_coordinator_unblock_group "
    "stream_single_active_consumer stream_update_config_command tracking_records_in_ets "
    "detailed_queues_endpoint",
    (4, 0): "rabbit_exchange_type_local_random rabbitmq_4.0.0",
    (4, 1): "rabbitmq_4.1.0",
    (4, 2): "rabbitmq_4.2.0",
}
"""The flags of a new RabbitMQ node with the management plugin, by the oldest profile with them."""
DEPRECATIONS_URL = "https://www.rabbitmq.com/release-information/deprecated-features-list"


def _empty(request: ApiRequest) -> object:
    request.vhosts()  # raises 404 if the path names an unknown virtual host
    return []


def _flag_names(request: ApiRequest) -> list[str]:
    version = tuple(map(int, re.findall(r"[0-9]+", request.broker.profile.version)))
    groups = (names for since, names in FEATURE_FLAGS.items() if since <= max(version, (3, 0)))
    return sorted(" ".join(groups).split())


def _feature_flags(request: ApiRequest) -> object:
    """List every flag as enabled: flags coordinate the upgrade of a cluster, and there is none."""
    return [
        {
            "name": name,
            "desc": "Always enabled in MiniBroker",
            "doc_url": "",
            "state": "enabled",
            "stability": "stable",
            "provided_by": "rabbit",
            "require_level": "none",
            "experiment_level": "supported",
            "callbacks": [],
        }
        for name in _flag_names(request)
    ]


def _enable_feature(request: ApiRequest) -> None:
    if request.names["name"] not in {"classic_queue", *_flag_names(request)}:
        raise bad_request("unknown feature flag")


def _deprecated(name: str, phase: str, provider: str = "rabbit") -> Row:
    return {
        "name": name,
        "desc": "",
        "doc_url": DEPRECATIONS_URL,
        "deprecation_phase": phase,
        "state": "permitted" if phase == "permitted_by_default" else "denied",
        "provided_by": provider,
    }


def _phase(is_permitted: bool) -> str:
    return "permitted_by_default" if is_permitted else "denied_by_default"


def _deprecated_features(request: ApiRequest) -> object:
    """List the features that RabbitMQ 4.2 deprecates, and whether the profile permits them."""
    profile = request.broker.profile
    return [
        _deprecated("amqp_address_v1", _phase(True)),
        _deprecated("amqp_filter_set_bug", _phase(True)),
        _deprecated("classic_queue_mirroring", "removed"),
        _deprecated("global_qos", _phase(profile.global_qos)),
        _deprecated("management_metrics_collection", _phase(True), "rabbitmq_management_agent"),
        _deprecated("queue_master_locator", _phase(not profile.master_locator_refused)),
        _deprecated("ram_node_type", _phase(True)) | {"state": "denied"},
        _deprecated("transient_nonexcl_queues", _phase(profile.transient_nonexclusive_queues)),
    ]


def _used_deprecated_features(request: ApiRequest) -> object:
    """Report transient non-exclusive queues. RabbitMQ 4.2 does not detect global QoS either."""
    queues = [queue for vhost in request.vhosts() for queue in list(vhost.queues.values())]
    is_used = any(not each.declaration.durable and each.owner is None for each in queues)
    return [_deprecated("transient_nonexcl_queues", _phase(True))] if is_used else []


def _quorum_status(request: ApiRequest) -> object:
    """List a quorum queue's replicas: only this node, which is always up to date."""
    queue = request.queue()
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
    Resource("/feature-flags", {"GET": _feature_flags}, ADMINISTRATOR),
    Resource("/feature-flags/{name}/enable", {"PUT": _enable_feature}, ADMINISTRATOR),
    Resource("/deprecated-features", {"GET": _deprecated_features}, ADMINISTRATOR),
    Resource("/deprecated-features/used", {"GET": _used_deprecated_features}, ADMINISTRATOR),
    # With a single node, queues are always balanced and have all possible replicas.
    Resource("/rebalance/queues", {"POST": lambda _: None}, ADMINISTRATOR),
    Resource("/extensions", {"GET": _empty}, MANAGEMENT),
    *(
        Resource(path + end, {"GET": _empty}, MANAGEMENT)
        for path in PLUGIN_LISTS
        for end in ("", "/{vhost}")
    ),
    Resource("/queues/quorum/{vhost}/{queue}/status", {"GET": _quorum_status}, MONITORED_VHOSTS),
    Resource(REPLICAS_ON + "/{node}/grow", {"POST": lambda _: None}, ADMINISTRATOR),
    Resource(REPLICAS_ON + "/{any_node}/shrink", {"DELETE": _shrink}, ADMINISTRATOR),
    Resource(f"{REPLICAS}/add", {"POST": _add_replica}, ADMINISTRATOR),
    Resource(f"{REPLICAS}/delete", {"DELETE": _delete_replica}, ADMINISTRATOR),
    *(Resource("/nodes/{node}/memory/" + path, {"GET": _ets}, MONITORING) for path in ETS),
    Resource("/queues/{vhost}/{queue}/actions", {"POST": _sync_mirrors}, MANAGEMENT),
    Resource("/auth", {"GET": lambda _: {"oauth_enabled": False}}, PUBLIC),
)
