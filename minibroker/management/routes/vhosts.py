"""`/api/vhosts` and `/api/vhost-limits`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict
from functools import lru_cache, partial

from ...errors import PreconditionFailed
from ...model.firehose import is_tracing, set_tracing
from ...model.parameters import PROTECTED
from ...model.statistics import vhost_counts
from ...model.vhost import VHost
from ...server.protocol import server_connection_of
from ...server.sasl import Peer
from ..errors import ApiError, bad_request
from ..lists import counted_vhosts, detailed, paged
from ..permissions import ADMINISTRATOR, MONITORED_VHOSTS, Permission
from ..rates import message_totals
from ..request import ApiRequest, Handler, Resource, put_response
from ..samples import vhost_identity
from ..to_json import VHOST_LIMITS, Fields, vhost_limits, vhost_metadata


def _fields(request: ApiRequest) -> Fields[VHost]:
    node = request.node
    # Cached, because six fields need the totals.
    totals = lru_cache(maxsize=1)(lambda vhost: message_totals([vhost]))
    numbers: dict[str, Callable[[VHost], int]] = {
        "messages": lambda vhost: totals(vhost)["messages"],
        "messages_ready": lambda vhost: totals(vhost)["messages_ready"],
        "messages_unacknowledged": lambda vhost: totals(vhost)["messages_unacknowledged"],
        "recv_oct": lambda vhost: sum(peer.received for peer in _peers(vhost)),
        "send_oct": lambda vhost: sum(peer.sent for peer in _peers(vhost)),
    }
    fields: Fields[VHost] = {
        "name": lambda vhost: vhost.name,
        "description": lambda vhost: vhost_metadata(vhost)["description"],
        "tags": lambda vhost: vhost_metadata(vhost)["tags"],
        "default_queue_type": lambda vhost: vhost_metadata(vhost).get(
            "default_queue_type", "undefined"
        ),
        "metadata": vhost_metadata,
        "protected_from_deletion": lambda vhost: vhost.metadata.get(PROTECTED, False),
        "tracing": is_tracing,
        "cluster_state": lambda _: {node.name: "running"},
        **node.with_rates(vhost_identity, numbers),
        "message_stats": lambda vhost: node.message_stats(
            vhost_identity(vhost), vhost_counts(vhost)
        ),
    }
    return node.samples.with_samples(request.query, vhost_identity, fields)


def _peers(vhost: VHost) -> list[Peer]:
    return [each.peer for each in map(server_connection_of, vhost.connections) if each]


def _vhosts(request: ApiRequest) -> object:
    return paged(request, counted_vhosts(request, "messages"), _fields(request))


def _vhost(request: ApiRequest) -> object:
    return detailed(request, counted_vhosts(request, "messages")[0], _fields(request))


def _put(request: ApiRequest) -> object:
    name, body, broker = request.names["vhost"], request.body, request.broker
    tracing = body.flag("tracing")
    existed = name in broker.vhosts
    broker.add_vhost(name)
    try:
        kind = body.text("default_queue_type", None)
        broker.describe_vhost(
            name,
            description=body.text("description", ""),
            tags=body.fields.get("tags") or (),
            # GET reports an unset type as "undefined".
            default_queue_type=None if kind in {"", "undefined"} else kind,
        )
    except TypeError, ValueError:
        if not existed:
            broker.delete_vhost(name)
        raise
    if "tracing" in body.fields:
        with broker._model.lock:
            set_tracing(broker.vhosts[name], tracing, request.node.name)
    if not existed and request.login.name in broker.users.by_name:
        broker.set_permissions(request.login.name, name)  # as RabbitMQ does
    return put_response(existed)


def _delete(request: ApiRequest) -> None:
    try:
        request.broker.delete_vhost(request.vhost().name)
    except PreconditionFailed as error:
        raise ApiError(412, "precondition_failed", str(error)) from None


def _protect(request: ApiRequest, protected: bool = True) -> None:
    request.broker.describe_vhost(request.vhost().name, protected=protected)


def _start(request: ApiRequest) -> None:
    request.vhost()  # every existing virtual host is already running


def _limits(request: ApiRequest) -> object:
    found = {vhost.name: vhost_limits(vhost) for vhost in request.vhosts()}
    return [{"vhost": name, "value": limits} for name, limits in found.items() if limits]


def _put_limit(request: ApiRequest) -> None:
    _set_limit(request, request.body.number("value"))


def _set_limit(request: ApiRequest, value: int | None = None) -> None:
    name, vhost = request.names["limit"], request.vhost()
    if name not in VHOST_LIMITS:
        raise bad_request(f"unknown virtual host limit {name!r}")
    limits = {**asdict(vhost.limits), VHOST_LIMITS[name]: value}
    request.broker.set_limits(vhost.name, **limits)


LIMIT = "/vhost-limits/{vhost}/{limit}"
SETS_LIMIT = Permission(
    "management", sees_all="management", check=lambda it: it.login.ensure("administrator")
)
"""Requires the `administrator` tag, but reports an invalid value first."""
PROTECTION: dict[str, Handler] = {"POST": _protect, "DELETE": partial(_protect, protected=False)}
RESOURCES = (
    Resource("/vhosts", {"GET": _vhosts}, MONITORED_VHOSTS),
    Resource("/vhosts/{vhost}", {"GET": _vhost, "PUT": _put, "DELETE": _delete}, ADMINISTRATOR),
    Resource("/vhosts/{vhost}/start/{any_node}", {"POST": _start}, ADMINISTRATOR),
    Resource("/vhosts/{vhost}/deletion/protection", PROTECTION, ADMINISTRATOR),
    Resource("/vhost-limits", {"GET": _limits}, MONITORED_VHOSTS),
    Resource("/vhost-limits/{vhost}", {"GET": _limits}, MONITORED_VHOSTS),
    Resource(LIMIT, {"PUT": _put_limit}, SETS_LIMIT, lambda it: it.body.number("value")),
    Resource(LIMIT, {"DELETE": _set_limit}, ADMINISTRATOR),
)
