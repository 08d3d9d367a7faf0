"""`/api/health/checks` and its legacy forms: 200 if healthy, otherwise 503 with the reason."""

from __future__ import annotations

import time

from ...model.limits import is_node_connection_limit_reached
from ...server.protocols import PROTOCOLS
from ...server.tls import ServerContext
from ..errors import bad_request
from ..from_json import is_number
from ..permissions import MANAGEMENT, OWN_VHOSTS, Permission
from ..request import ApiRequest, Handler, Resource, json_response

OK = {"status": "ok"}
SECONDS = {"days": 86_400, "weeks": 604_800, "months": 2_592_000, "years": 31_536_000}
ALIASES = {alias: name for each in PROTOCOLS for alias, name in each.aliases.items()}


def _failed(reason: str, **more: object) -> object:
    return json_response(503, {"status": "failed", "reason": reason, **more})


def _aliveness(request: ApiRequest) -> object:
    """Check that a message could be published in the virtual host. As in RabbitMQ 4, none is."""
    with request.channel():
        blocked = request.broker.blocked
    return OK if blocked is None else _failed(blocked)


def _alarms(request: ApiRequest) -> object:
    """Check that no memory or disk alarm is blocking publishers."""
    blocked = request.broker.blocked
    if blocked is None:
        return OK
    alarm = {"node": request.node.name, "resource": blocked}
    return _failed("There are alarms in effect in the cluster", alarms=[alarm])


def _connections(request: ApiRequest) -> object:
    model = request.broker._model
    with model.lock:
        limit, is_reached = model.limits.connections, is_node_connection_limit_reached(model)
    return _failed("node connection limit is reached", limit=limit) if is_reached else OK


def _port(request: ApiRequest) -> object:
    text = request.names["port"]
    if not is_number(text):
        raise bad_request("Invalid port")
    port = int(text)
    ports = sorted({listener.port for listener in request.broker._listeners})
    if port in ports:
        return {**OK, "port": port}
    return _failed("No active listener", missing=port, ports=ports)


def _protocol(request: ApiRequest) -> object:
    """Check that each protocol in a comma-separated list has a listener."""
    names = [each.strip().lower() for each in request.names["protocol"].split(",")]
    wanted = [ALIASES.get(name, name) for name in names]
    protocols = sorted({listener.protocol for listener in request.broker._listeners})
    if missing := [each for each in wanted if each not in protocols]:
        return _failed("No active listener", missing=missing, protocols=protocols)
    return {**OK, "protocol": ",".join(wanted), "protocols": protocols}


def _certificates(request: ApiRequest) -> object:
    """Check that no server certificate expires within the given period."""
    within, unit = request.names["within"], request.names["unit"]
    if not is_number(within) or unit not in SECONDS:
        raise bad_request(
            f"expected a number and a unit ({', '.join(SECONDS)}), not {within:.100} {unit:.100}"
        )
    latest = time.time() + int(within) * SECONDS[unit]
    expired = [
        {"node": request.node.name, "protocol": each.protocol, "port": each.port}
        for each in request.broker._listeners
        if isinstance(each.context, ServerContext) and each.context.expires() <= latest
    ]
    return OK if not expired else _failed("Certificates expiring", expired=expired)


def _check(name: str, handler: Handler = lambda _: OK) -> Resource:
    any_vhost = Permission("management", sees_all="management")  # a check reveals nothing about it
    return Resource(f"/health/checks/{name}", {"GET": handler}, any_vhost)


RESOURCES = (
    Resource("/aliveness-test/{vhost}", {"GET": _aliveness}, OWN_VHOSTS),
    Resource("/healthchecks/node", {"GET": _alarms}, MANAGEMENT),
    Resource("/healthchecks/node/{any_node}", {"GET": _alarms}, MANAGEMENT),
    _check("alarms", _alarms),
    _check("local-alarms", _alarms),
    _check("virtual-hosts"),
    _check("node-is-quorum-critical", lambda _: {**OK, "reason": "single node cluster"}),
    _check("node-is-mirror-sync-critical", lambda _: {**OK, "reason": "single node cluster"}),
    _check("port-listener/{port}", _port),
    _check("protocol-listener/{protocol}", _protocol),
    _check("certificate-expiration/{within}/{unit}", _certificates),
    _check("metadata-store/initialized"),
    _check("metadata-store/initialized/with-data"),
    _check("is-in-service"),
    _check("below-node-connection-limit", _connections),
    _check("ready-to-serve-clients"),
    *(
        _check(f"quorum-queues-without-elected-leaders/{where}{which}")
        for where in ("all-vhosts", "vhost/{vhost}")
        for which in ("", "/pattern/{pattern}")
    ),
    _check("reached-target-cluster-size"),
)
