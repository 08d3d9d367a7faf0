"""Virtual hosts, and how much there may be in them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ...errors import PreconditionFailed
from ...model.counts import vhost_counts
from ...model.parameters import PROTECTED
from ..asked import Refused, bad_request, not_found
from ..lists import LEFT_OUT, Fields, detailed, paged
from ..resource import Resource, put

if TYPE_CHECKING:
    from collections.abc import Callable

    from ...model.vhost import VHost
    from ...server.sasl import Peer
    from ..asked import Asked
    from ..node import Shown

DESCRIPTION = {"/": "Default virtual host"}
"""What is said of a virtual host that nobody has described."""
LIMITS = {"max-queues": "queues", "max-connections": "connections"}


def vhost_fields(shown: Shown) -> Fields[VHost]:
    """How a virtual host is shown."""

    def metadata(vhost: VHost) -> dict[str, Any]:
        return {"description": DESCRIPTION.get(vhost.name, ""), "tags": [], **vhost.metadata}

    def octets(get: Callable[[Peer], int]) -> Callable[[VHost], int]:
        return lambda vhost: sum(get(each.served.peer) for each in vhost.connections if each.served)

    def stats(vhost: VHost) -> object:
        return shown.stats(("vhost", vhost.name), vhost_counts(vhost)) or LEFT_OUT

    def place(vhost: VHost) -> str:
        return vhost.name

    def ready(vhost: VHost) -> int:
        return sum([queue.message_count for queue in vhost.queues.values()])

    def unacked(vhost: VHost) -> int:
        return sum([queue.unacked for queue in vhost.queues.values()])

    def messages(vhost: VHost) -> int:
        return ready(vhost) + unacked(vhost)

    return {
        "name": lambda vhost: vhost.name,
        "description": lambda vhost: metadata(vhost)["description"],
        "tags": lambda vhost: metadata(vhost)["tags"],
        "default_queue_type": lambda vhost: metadata(vhost).get("default_queue_type", "undefined"),
        "metadata": metadata,
        "protected_from_deletion": lambda vhost: metadata(vhost).get(PROTECTED, False),
        "tracing": lambda _: False,
        "cluster_state": lambda _: {shown.node: "running"},
        **shown.counted("vhost", place, "messages", messages),
        **shown.counted("vhost", place, "messages_ready", ready),
        **shown.counted("vhost", place, "messages_unacknowledged", unacked),
        **shown.counted("vhost", place, "recv_oct", octets(lambda peer: peer.received)),
        **shown.counted("vhost", place, "send_oct", octets(lambda peer: peer.sent)),
        "message_stats": stats,
    }


def _vhosts(asked: Asked) -> object:
    return paged(asked, asked.vhosts(), asked.shown.fields(vhost_fields))


def _vhost(asked: Asked) -> object:
    return detailed(asked, asked.vhost, asked.shown.fields(vhost_fields))


def _put(asked: Asked) -> object:
    asked.login.ensure("administrator")
    name, body, broker = asked.names["vhost"], asked.body, asked.broker
    if asked.flag("tracing", False):
        raise bad_request("tracing: there is none here; `minibroker record` tells what goes on")
    was_there = name in broker.vhosts
    broker.add_vhost(name)
    said = {key: body[key] for key in ("description", "tags", "default_queue_type") if key in body}
    if said:
        broker.describe_vhost(name, **said)
    if not was_there and asked.login.name in broker.users.by_name:
        broker.set_permissions(asked.login.name, name)  # as RabbitMQ does
    return put(was_there)


def _delete(asked: Asked) -> None:
    asked.login.ensure("administrator")
    if asked.names["vhost"] not in asked.broker.vhosts:
        raise not_found()
    try:
        asked.broker.delete_vhost(asked.names["vhost"])
    except PreconditionFailed as error:
        raise Refused(412, "precondition_failed", str(error)) from None


def _protect(asked: Asked, protected: bool) -> None:
    asked.broker.describe_vhost(asked.vhost.name, protected=protected)


def _start(asked: Asked) -> None:
    """Every virtual host runs."""
    if asked.names["vhost"] not in asked.broker.vhosts:
        raise not_found()


# -- limits


def vhost_limits(vhost: VHost) -> dict[str, int]:
    """How much there may be in a virtual host, by RabbitMQ's names."""
    found = {name: getattr(vhost.limits, ours) for name, ours in LIMITS.items()}
    return {name: limit for name, limit in found.items() if limit is not None}


def _limits(asked: Asked) -> object:
    found = [(vhost.name, vhost_limits(vhost)) for vhost in asked.vhosts()]
    return [{"vhost": name, "value": limits} for name, limits in found if limits]


def _set_limit(asked: Asked, value: int | None) -> None:
    asked.login.ensure("administrator")
    name, limits = asked.names["limit"], asked.vhost.limits
    if name not in LIMITS:
        raise bad_request(f"there is no limit {name!r} of a virtual host")
    wanted: dict[str, Any] = {
        "queues": limits.queues,
        "exchanges": limits.exchanges,
        "connections": limits.connections,
        LIMITS[name]: value,
    }
    asked.broker.set_limits(asked.vhost.name, **wanted)


def _put_limit(asked: Asked) -> None:
    value = asked.number("value")
    _set_limit(asked, None if value < 0 else value)


RESOURCES = (
    Resource("/vhosts", {"GET": _vhosts}),
    Resource("/vhosts/{vhost}", {"GET": _vhost, "PUT": _put, "DELETE": _delete}),
    Resource("/vhosts/{vhost}/start/{node}", {"POST": _start}, "administrator"),
    Resource(
        "/vhosts/{vhost}/deletion/protection",
        {
            "POST": lambda asked: _protect(asked, True),
            "DELETE": lambda asked: _protect(asked, False),
        },
        "administrator",
    ),
    Resource("/vhost-limits", {"GET": _limits}),
    Resource("/vhost-limits/{vhost}", {"GET": _limits}),
    Resource(
        "/vhost-limits/{vhost}/{limit}",
        {"PUT": _put_limit, "DELETE": lambda asked: _set_limit(asked, None)},
    ),
)
