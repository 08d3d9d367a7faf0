"""The broker as a whole: who is asking, its version, how it is set up, and whether all is well."""

from __future__ import annotations

import time
from dataclasses import asdict
from typing import TYPE_CHECKING
from urllib.parse import parse_qs

from starlette.responses import Response

from ...model.counts import add_up, vhost_counts
from ...server.tls import ServerContext
from ...version import __version__
from ..access import identify
from ..asked import not_found
from ..lists import Fields, detailed
from ..resource import Resource, with_status
from .nodes import exchange_types

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from ...broker.broker import Broker
    from ...model.vhost import VHost
    from ..asked import Asked
    from ..node import Shown

ABOUT_BROKER = ("node", "listeners", "contexts")
"""What only those see who may look at the whole broker."""


def _overview_fields(shown: Shown) -> Fields[Sequence[VHost]]:
    profile = shown.profile
    return {
        "minibroker_version": lambda _: __version__,
        "management_version": lambda _: profile.version,
        "rates_mode": lambda _: "basic",
        "exchange_types": lambda _: exchange_types(),
        "product_version": lambda _: profile.version,
        "product_name": lambda _: profile.product,
        "rabbitmq_version": lambda _: profile.version,
        "cluster_name": lambda _: shown.cluster_name,
        "erlang_version": lambda _: shown.python,
        "erlang_full_version": lambda _: shown.python,
        "disable_stats": lambda _: False,
        "enable_queue_totals": lambda _: False,
        "message_stats": lambda vhosts: shown.stats(
            ("overview", len(vhosts)), add_up(map(vhost_counts, vhosts))
        ),
        "churn_rates": lambda _: shown.rates.of("churn", asdict(shown.broker.host.churn)),
        "queue_totals": lambda vhosts: shown.messages(("overview", len(vhosts)), vhosts),
        "object_totals": _object_totals,
        "statistics_db_event_queue": lambda _: 0,
        "node": lambda _: shown.node,
        "listeners": lambda _: [
            {
                "node": shown.node,
                "protocol": each.protocol,
                "ip_address": each.address,
                "port": each.port,
            }
            for each in shown.broker.listeners
        ],
        "contexts": lambda _: shown.contexts(),
    }


def _object_totals(vhosts: Sequence[VHost]) -> dict[str, int]:
    connections = [each for vhost in vhosts for each in vhost.connections if each.listed]
    channels = [each for connection in connections for each in connection.channels]
    return {
        "channels": len(channels),
        "connections": len(connections),
        "consumers": sum(len(each.consumers) for each in channels),
        "exchanges": sum(len(each.exchanges) for each in vhosts),
        "queues": sum(len(each.queues) for each in vhosts),
    }


def _overview(asked: Asked) -> object:
    fields = asked.shown.fields(_overview_fields)
    if not asked.login.has("monitoring"):
        fields = {name: get for name, get in fields.items() if name not in ABOUT_BROKER}
    found = detailed(asked, asked.vhosts(), fields)
    if asked.login.has("monitoring"):
        asked.shown.history.add_samples(found, asked.query)
    return found


def _whoami(asked: Asked) -> object:
    return {"name": asked.login.name, "tags": sorted(asked.login.tags)}


def _log_in(asked: Asked) -> object:
    """Whether the name and password of a form are right. Nothing is kept: each request has both."""
    form = parse_qs(asked.content.decode(errors="replace"), keep_blank_values=True)
    name, password = (form.get(field, [""])[0] for field in ("username", "password"))
    identify(asked.broker, name, password.encode(), asked.from_here)
    return "ok"


LISTENERS = {"amqp": "listeners.tcp", "amqp/ssl": "listeners.ssl"}
PORTS = {"http": "management.tcp.port", "http/prometheus": "prometheus.tcp.port"}


def _settings(broker: Broker) -> Iterator[tuple[str, object]]:
    """What is in force, by the keys of `rabbitmq.conf`."""
    count = dict.fromkeys(LISTENERS, 0)
    ports = {}
    for each in broker.listeners:
        if each.protocol in LISTENERS:
            count[each.protocol] += 1
            host = f"[{each.address}]" if ":" in each.address else each.address
            yield f"{LISTENERS[each.protocol]}.{count[each.protocol]}", f"{host}:{each.port}"
        elif each.protocol in PORTS:
            ports[PORTS[each.protocol]] = each.port
    yield from ports.items()
    yield "max_message_size", broker.profile.max_message_size
    yield "consumer_timeout", broker.profile.consumer_timeout
    if broker.host.alarm is not None:
        yield "vm_memory_high_watermark.absolute", broker.host.alarm.limit
    loopback = sorted(broker.users.loopback)
    yield from ((f"loopback_users.{name}", "true") for name in loopback)
    if not loopback:
        yield "loopback_users", "none"


def _effective(asked: Asked) -> Response:
    """RabbitMQ answers with Erlang's terms; here it has the form of `rabbitmq.conf`."""
    lines = [f"{key} = {value}\n" for key, value in _settings(asked.broker)]
    return Response("".join(lines), media_type="text/plain")


def _version(asked: Asked) -> object:
    return asked.shown.profile.version


def _reset(asked: Asked) -> None:
    """Forget earlier looks, from which rates and samples are made."""
    if asked.names.get("node", asked.shown.node) != asked.shown.node:
        raise not_found()
    with asked.broker.host.guard:
        asked.shown.rates.clear()
        asked.shown.history.clear()


OK = {"status": "ok"}
SECONDS = {"days": 86_400, "weeks": 604_800, "months": 2_592_000, "years": 31_536_000}


def _failed(reason: str, **more: object) -> object:
    return with_status(503, {"status": "failed", "reason": reason, **more})


def _well(_: Asked) -> object:
    return OK


def _aliveness(asked: Asked) -> object:
    """A message goes through a queue of the virtual host."""
    _ = asked.vhost  # 404 without one
    with asked.channel() as channel:
        queue = channel.declare_queue(exclusive=True).queue
        channel.publish("", queue, b"test_message", timeout=0)
        got = channel.get(queue, no_ack=True)
    return OK if got is not None else _failed("the message did not come back")


def _alarms(asked: Asked) -> object:
    """An alarm is what publishers wait for."""
    blocked = asked.broker.blocked
    if blocked is None:
        return OK
    return _failed(
        "There are alarms in effect in the cluster",
        alarms=[{"node": asked.shown.node, "resource": blocked}],
    )


def _single_node(_: Asked) -> object:
    return {**OK, "reason": "single node cluster"}


def _port(asked: Asked) -> object:
    said = asked.names["port"]
    ports = sorted({listener.port for listener in asked.broker.listeners})
    if said.isdecimal() and int(said) in ports:
        return {**OK, "port": int(said)}
    missing = int(said) if said.isdecimal() else said
    return _failed("No active listener", missing=missing, ports=ports)


def _protocol(asked: Asked) -> object:
    """One of these protocols, or several with commas between them, is spoken."""
    said = asked.names["protocol"]
    protocols = sorted({listener.protocol for listener in asked.broker.listeners})
    wanted = [each.strip().lower().replace("amqp091", "amqp") for each in said.split(",")]
    if not set(protocols).isdisjoint(wanted):
        return {**OK, "protocol": said}
    return _failed("No active listener", missing=said, protocols=protocols)


def _certificates(asked: Asked) -> object:
    """No certificate that the broker shows expires within this time."""
    within, unit = asked.names["within"], asked.names["unit"]
    if not within.isdecimal() or unit not in SECONDS:
        return _failed(f"a number of {', '.join(SECONDS)} is wanted, not {within} {unit}")
    latest = time.time() + int(within) * SECONDS[unit]
    expired = [
        {"node": asked.shown.node, "protocol": each.protocol, "port": each.port}
        for each in asked.broker.listeners
        if isinstance(each.context, ServerContext) and each.context.expires() <= latest
    ]
    return OK if not expired else _failed("Certificates expiring", expired=expired)


def _check(name: str, answer: Callable[[Asked], object]) -> Resource:
    return Resource(f"/health/checks/{name}", {"GET": answer})


RESOURCES = (
    Resource("/login", {"POST": _log_in}, needs=None),
    Resource("/overview", {"GET": _overview}),
    Resource("/whoami", {"GET": _whoami}),
    Resource("/version", {"GET": _version}, needs=None),
    Resource("/config/effective", {"GET": _effective}, "administrator"),
    Resource("/reset", {"DELETE": _reset}, "administrator"),
    Resource("/reset/{node}", {"DELETE": _reset}, "administrator"),
    Resource("/aliveness-test/{vhost}", {"GET": _aliveness}),
    Resource("/healthchecks/node", {"GET": _alarms}, "monitoring"),
    Resource("/healthchecks/node/{node}", {"GET": _alarms}, "monitoring"),
    _check("alarms", _alarms),
    _check("local-alarms", _alarms),
    _check("virtual-hosts", _well),
    _check("node-is-quorum-critical", _single_node),
    _check("node-is-mirror-sync-critical", _single_node),
    _check("port-listener/{port}", _port),
    _check("protocol-listener/{protocol}", _protocol),
    _check("certificate-expiration/{within}/{unit}", _certificates),
    _check("metadata-store/initialized", _well),
    _check("is-in-service", _well),
    _check("below-node-connection-limit", _well),
    _check("ready-to-serve-clients", _well),
    _check("quorum-queues-without-elected-leaders/all-vhosts", _well),
    _check("quorum-queues-without-elected-leaders/vhost/{vhost}", _well),
    _check("reached-target-cluster-size", _well),
)
