"""What is declared in a broker, in the words of RabbitMQ's definitions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from ...model.vhost import VHost
from ..to_json import (
    Row,
    as_json,
    binding_row,
    parameter_rows,
    permission_rows,
    policy_rows,
    topic_permission_rows,
    user_row,
    vhost_metadata,
)

if TYPE_CHECKING:
    from ...broker.broker import Broker


def export_definitions(
    broker: Broker, vhost: str | None = None, *, transient: bool = False
) -> dict[str, Any]:
    """What is declared in a broker, or in one virtual host, ready for JSON.

    Args:
        broker: any broker of this process. One without users has `guest` in the file, who may do
            everything wherever that is imported.
        vhost: the file has no users then, and does not say which virtual host it was.
        transient: also queues, exchanges and bindings that do not outlive the broker, except those
            of one connection.

    Raises KeyError for an unknown virtual host.
    """
    version = broker.profile.version
    found: dict[str, Any] = {
        "rabbit_version": version,
        "rabbitmq_version": version,
        "product_name": broker.profile.product,
        "product_version": version,
    }
    with broker.model.guard:
        if vhost is not None and vhost not in broker.vhosts:
            raise KeyError(f"no vhost {vhost!r}")
        vhosts = list(broker.vhosts.values()) if vhost is None else [broker.vhosts[vhost]]
        if vhost is None:
            users = list(broker.users.by_name.values()) or broker.accounts()  # or `guest`
            found["users"] = [user_row(broker, user) for user in users]
            found["vhosts"] = [_vhost(each) for each in vhosts]
            found["permissions"] = permission_rows(users)
            found["topic_permissions"] = topic_permission_rows(users)
            found["global_parameters"] = [
                {"name": name, "value": value}
                for (_, name), value in broker.parameters(vhost=None).items()
            ]
        in_vhosts = {
            "parameters": [row for each in vhosts for row in parameter_rows(broker, each)],
            "policies": policy_rows(vhosts),
            "queues": [row for each in vhosts for row in _queues(each, transient)],
            "exchanges": [row for each in vhosts for row in _exchanges(each, transient)],
            "bindings": [row for each in vhosts for row in _bindings(each, transient)],
        }
    if vhost is not None:
        for rows in in_vhosts.values():
            for row in rows:
                del row["vhost"]
    return found | in_vhosts


def _vhost(vhost: VHost) -> Row:
    metadata = vhost_metadata(vhost)
    exchanges = vhost.limits.exchanges  # a limit that RabbitMQ does not have, and refuses elsewhere
    limits = {} if exchanges is None else {"max-exchanges": exchanges}
    return {"name": vhost.name, **metadata, "metadata": metadata, "limits": limits}


def _queues(vhost: VHost, transient: bool) -> Iterator[Row]:
    # A queue that names no type would be imported as one of the default type.
    typed = vhost.profile.untyped_is_classic or vhost.default_queue_type not in {None, "classic"}
    for queue in vhost.queues.values():
        kind = {"x-queue-type": queue.kind} if typed else {}
        declared = queue.declaration
        if queue.owner is None and (declared.durable or transient):
            yield {
                "name": queue.name,
                "vhost": vhost.name,
                "durable": declared.durable,
                "auto_delete": declared.auto_delete,
                "arguments": as_json({**declared.arguments, **kind}),
            }


def _exchanges(vhost: VHost, transient: bool) -> Iterator[Row]:
    for exchange in vhost.exchanges.values():
        is_predeclared = not exchange.name or exchange.name.startswith("amq.")
        if not is_predeclared and (exchange.durable or transient):
            yield {
                "name": exchange.name,
                "vhost": vhost.name,
                "type": exchange.type,
                "durable": exchange.durable,
                "auto_delete": exchange.auto_delete,
                "internal": exchange.internal,
                "arguments": as_json(exchange.arguments),
            }


def _bindings(vhost: VHost, transient: bool) -> Iterator[Row]:
    for exchange in vhost.exchanges.values():
        if not exchange.name:
            continue  # each queue is bound to the default exchange
        for binding in exchange.bindings:
            to = binding.destination
            if binding.lasting or (transient and getattr(to, "owner", None) is None):
                yield binding_row(vhost, binding)
