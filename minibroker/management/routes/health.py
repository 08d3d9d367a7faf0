"""`/api/health/checks` and its older forms: 200 if all is well, else 503 with the reason."""

from __future__ import annotations

import time

from ...errors import PublisherBlocked
from ...server.tls import ServerContext
from ..request import ApiRequest, Handler, Resource, json_response

OK = {"status": "ok"}
SECONDS = {"days": 86_400, "weeks": 604_800, "months": 2_592_000, "years": 31_536_000}


def _failed(reason: str, **more: object) -> object:
    return json_response(503, {"status": "failed", "reason": reason, **more})


def _aliveness(request: ApiRequest) -> object:
    """A message goes through a queue of the virtual host."""
    request.vhost()  # 404 without one
    with request.channel() as channel:
        queue = channel.declare_queue(exclusive=True).queue
        try:
            channel.publish("", queue, b"test_message", timeout=0)
        except PublisherBlocked as error:
            return _failed(str(error))
        got = channel.get(queue, no_ack=True)
    return OK if got is not None else _failed("the message did not come back")


def _alarms(request: ApiRequest) -> object:
    """An alarm is what publishers wait for."""
    blocked = request.broker.blocked
    if blocked is None:
        return OK
    alarm = {"node": request.node.name, "resource": blocked}
    return _failed("There are alarms in effect in the cluster", alarms=[alarm])


def _port(request: ApiRequest) -> object:
    text = request.names["port"]
    port = int(text) if text.isdecimal() else text
    ports = sorted({listener.port for listener in request.broker.listeners})
    if port in ports:
        return {**OK, "port": port}
    return _failed("No active listener", missing=port, ports=ports)


def _protocol(request: ApiRequest) -> object:
    """One of these protocols, or several with commas between them, is spoken."""
    text = request.names["protocol"]
    protocols = sorted({listener.protocol for listener in request.broker.listeners})
    wanted = [each.strip().lower().replace("amqp091", "amqp") for each in text.split(",")]
    if not set(protocols).isdisjoint(wanted):
        return {**OK, "protocol": text}
    return _failed("No active listener", missing=text, protocols=protocols)


def _certificates(request: ApiRequest) -> object:
    """No certificate that the broker shows expires within this time."""
    within, unit = request.names["within"], request.names["unit"]
    if not within.isdecimal() or unit not in SECONDS:
        return _failed(f"a number of {', '.join(SECONDS)} is wanted, not {within} {unit}")
    latest = time.time() + int(within) * SECONDS[unit]
    expired = [
        {"node": request.node.name, "protocol": each.protocol, "port": each.port}
        for each in request.broker.listeners
        if isinstance(each.context, ServerContext) and each.context.expires() <= latest
    ]
    return OK if not expired else _failed("Certificates expiring", expired=expired)


def _check(name: str, handler: Handler = lambda _: OK) -> Resource:
    return Resource(f"/health/checks/{name}", {"GET": handler})


RESOURCES = (
    Resource("/aliveness-test/{vhost}", {"GET": _aliveness}),
    Resource("/healthchecks/node", {"GET": _alarms}, "monitoring"),
    Resource("/healthchecks/node/{any_node}", {"GET": _alarms}, "monitoring"),
    _check("alarms", _alarms),
    _check("local-alarms", _alarms),
    _check("virtual-hosts"),
    _check("node-is-quorum-critical", lambda _: {**OK, "reason": "single node cluster"}),
    _check("node-is-mirror-sync-critical", lambda _: {**OK, "reason": "single node cluster"}),
    _check("port-listener/{port}", _port),
    _check("protocol-listener/{protocol}", _protocol),
    _check("certificate-expiration/{within}/{unit}", _certificates),
    _check("metadata-store/initialized"),
    _check("is-in-service"),
    _check("below-node-connection-limit"),
    _check("ready-to-serve-clients"),
    _check("quorum-queues-without-elected-leaders/all-vhosts"),
    _check("quorum-queues-without-elected-leaders/vhost/{vhost}"),
    _check("reached-target-cluster-size"),
)
