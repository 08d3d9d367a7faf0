"""`/api/overview` and other broker-wide endpoints: login, current user, version, configuration."""

from __future__ import annotations

import ssl
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from heapq import nlargest
from operator import attrgetter, itemgetter
from typing import Literal
from urllib.parse import parse_qs

from ...common.protocol_number import ANNOUNCEMENT
from ...model.access import EMPTY, Access, Verb
from ...model.links.status import links_of
from ...model.statistics import sum_counts, vhost_counts
from ...model.vhost import VHost
from ...version import __version__
from ..lists import counted_vhosts, detailed
from ..login import log_in
from ..permissions import ADMINISTRATOR, MANAGEMENT, MONITORED_VHOSTS, OWN_VHOSTS, PUBLIC
from ..rates import message_totals
from ..request import DEFAULT_EXCHANGE, ApiRequest, ApiResponse, Resource
from ..samples import OVERVIEW
from ..to_json import Row
from .connections import channels_of, connections_of
from .nodes import exchange_types

VERBS: tuple[Verb, ...] = ("configure", "write", "read")
LISTENER_KEYS = {"amqp": "listeners.tcp", "amqp/ssl": "listeners.ssl"}
PORT_KEYS = {
    "http": "management.tcp.port",
    "https": "management.ssl.port",
    "http/prometheus": "prometheus.tcp.port",
    "https/prometheus": "prometheus.ssl.port",
}
MAX_DROPPING_QUEUES = 10


def _overview(request: ApiRequest) -> object:
    node, profile = request.node, request.broker.profile
    vhosts = counted_vhosts(request, "queue_totals")
    row: Row = {
        "minibroker_version": __version__,
        **ANNOUNCEMENT,
        **({"minibroker_blocked": reason} if (reason := request.broker.blocked) else {}),
        "management_version": profile.version,
        "rates_mode": "basic",
        "exchange_types": exchange_types(),
        "product_version": profile.version,
        "product_name": profile.product,
        "rabbitmq_version": profile.version,
        "cluster_name": node.cluster_name,
        "erlang_version": node.python,
        "erlang_full_version": node.python,
        "crypto_lib_version": ssl.OPENSSL_VERSION,
        "cluster_tags": {},
        "node_tags": {},
        "default_queue_type": request.broker._model.default_queue_type or "classic",
        "is_op_policy_updating_enabled": True,
        "disable_stats": False,
        "enable_queue_totals": False,
        "statistics_db_event_queue": 0,
    }
    with request.broker._model.lock:
        identity, counts = (OVERVIEW, len(vhosts)), sum_counts(map(vhost_counts, vhosts))
        row["message_stats"] = node.message_stats(identity, counts, none={})
        row["churn_rates"] = node.rates.of("churn", asdict(request.broker._model.churn))
        row["queue_totals"] = node.rates.of(identity, message_totals(vhosts))
        row["object_totals"] = object_totals(vhosts)
        row |= _drops(vhosts)
        if links := [asdict(link) for vhost in vhosts for link in links_of(vhost)]:
            row["minibroker_links"] = links
        if request.query.get("control") == "count":
            row["control_dropped"] = sum(each.control_dropped for each in vhosts)
            row["cleared_unroutable"] = sum_counts(each.cleared_unroutable for each in vhosts)
    if not request.login.has("monitoring"):
        return detailed(request, row)
    listeners = [
        {
            "node": node.name,
            "protocol": it.protocol,
            "ip_address": it.address,
            "port": it.port,
            "tls": it.context is not None,
        }
        for it in request.broker._listeners
    ]
    row |= {"node": node.name, "listeners": listeners, "contexts": node.contexts()}
    fields = {name: itemgetter(name) for name in row}
    return detailed(request, row, node.samples.with_samples(request.query, _identity, fields))


def _drops(vhosts: Sequence[VHost]) -> Row:
    """Return the messages that length limits have removed: the total, and the largest shares."""
    queues = [queue for vhost in vhosts for queue in vhost.queues.values() if queue.dropped]
    if not queues:
        return {}
    largest = [
        {"vhost": each.vhost.name, "name": each.name, "messages_dropped": each.dropped}
        for each in nlargest(MAX_DROPPING_QUEUES, queues, key=attrgetter("dropped"))
    ]
    total = sum(each.dropped for each in queues)
    return {"minibroker_dropped": {"total": total, "queues": largest}}


def _identity(_: Row) -> str:
    return OVERVIEW


def object_totals(vhosts: Sequence[VHost]) -> dict[str, int]:
    """Count the objects in the virtual hosts, by kind. The caller must hold the broker's lock."""
    connections = connections_of(vhosts)
    channels = channels_of(connections)
    return {
        "channels": len(channels),
        "connections": len(connections),
        "consumers": sum(len(each.consumers) for each in channels),
        "exchanges": sum(len(each.exchanges) for each in vhosts),
        "queues": sum(len(each.queues) for each in vhosts),
    }


def _whoami(request: ApiRequest) -> object:
    login = request.login
    is_internal = login.chain is None or login.chain.is_internal
    row: Row = {"name": login.name, "tags": list(login.tags), "is_internal_user": is_internal}
    if title := request.node.settings.title:
        row["minibroker_title"] = title
    return row


def _own_access(request: ApiRequest) -> object:
    """List the user's virtual hosts, with the names that each permission does not cover.

    The broker matches the patterns, because a browser's regular expressions differ from its own.
    """
    rows: list[Row] = []
    for vhost in request.vhosts():
        access = request.access(vhost)
        denied = {verb: _denied_names(access, verb, vhost) for verb in VERBS}
        rows.append({"vhost": vhost.name, "denied": denied})
    return rows


def _denied_names(access: Access, verb: Verb, vhost: VHost) -> list[str] | Literal["all"]:
    # Without patterns, either nothing is restricted or a service decides about each operation.
    pattern = ".*" if access.permissions is None else getattr(access.permissions, verb)
    if pattern == ".*":
        return []
    if pattern in {"", EMPTY}:
        return "all"
    with vhost.lock:
        names = {*vhost.queues, *vhost.exchanges}
    return sorted(name or DEFAULT_EXCHANGE for name in names if not access.allows(verb, name))


def _version(request: ApiRequest) -> object:
    return request.broker.profile.version


def _check_login(request: ApiRequest) -> object:
    """Check the credentials in a login form. No session is created: every request carries them."""
    form = parse_qs(request.content.decode(errors="replace"), keep_blank_values=True)
    name, password = (form.get(field, [""])[0] for field in ("username", "password"))
    log_in(
        request.broker, name, password.encode(), request.is_local, request.node.auth_backends,
        is_guest_barred=request.bars_guest,
    )  # fmt: skip
    return "ok"


def _effective_config(request: ApiRequest) -> ApiResponse:
    """Return the configuration in `rabbitmq.conf` format, where RabbitMQ returns Erlang terms."""
    broker = request.broker
    settings: dict[str, object] = {}
    count: Counter[str] = Counter()
    for each in broker._listeners:
        if key := LISTENER_KEYS.get(each.protocol):
            count[key] += 1
            host = f"[{each.address}]" if ":" in each.address else each.address
            settings[f"{key}.{count[key]}"] = f"{host}:{each.port}"
    for each in broker._listeners:
        if key := PORT_KEYS.get(each.protocol):
            settings[key] = each.port
    settings["max_message_size"] = broker.profile.max_message_size
    settings["consumer_timeout"] = broker.profile.consumer_timeout
    if broker._model.alarm is not None:
        settings["vm_memory_high_watermark.absolute"] = broker._model.alarm.limit
    loopback = {f"loopback_users.{name}": "true" for name in sorted(broker.users.loopback)}
    settings |= loopback or {"loopback_users": "none"}
    text = "".join(f"{key} = {value}\n" for key, value in settings.items())
    return ApiResponse(200, text.encode(), "text/plain")


def _reset(request: ApiRequest) -> None:
    """Discard the readings from which rates and chart samples are computed."""
    with request.broker._model.lock:
        request.node.rates.clear()
    request.node.samples.clear()


RESOURCES = (
    Resource("/login", {"POST": _check_login}, PUBLIC),
    Resource("/overview", {"GET": _overview}, MONITORED_VHOSTS),
    Resource("/whoami", {"GET": _whoami}, MANAGEMENT),
    Resource("/whoami/access", {"GET": _own_access}, OWN_VHOSTS, fields=()),
    Resource("/version", {"GET": _version}, PUBLIC),
    Resource("/config/effective", {"GET": _effective_config}, ADMINISTRATOR),
    Resource("/reset", {"DELETE": _reset}, ADMINISTRATOR),
    Resource("/reset/{node}", {"DELETE": _reset}, ADMINISTRATOR),
)
