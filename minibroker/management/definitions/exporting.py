"""Exports a broker's definitions in RabbitMQ's format."""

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
    """Export the definitions of a broker or of one virtual host.

    Args:
        broker: A broker in this process. If it has no users, the export contains `guest`, who will
            have full access on any broker that imports it.
        vhost: Export only this virtual host. The result then has no users and does not name the
            virtual host.
        transient: Also export non-durable queues, exchanges and bindings. Exclusive queues and
            their bindings are never exported.

    Returns:
        The definitions, ready for `json.dump`.

    Raises:
        KeyError: The virtual host does not exist.
    """
    version = broker.profile.version
    found: dict[str, Any] = {
        "rabbit_version": version,
        "rabbitmq_version": version,
        "product_name": broker.profile.product,
        "product_version": version,
    }
    with broker.model.lock:
        if vhost is not None and vhost not in broker.vhosts:
            raise KeyError(f"no vhost {vhost!r}")
        vhosts = list(broker.vhosts.values()) if vhost is None else [broker.vhosts[vhost]]
        if vhost is None:
            users = list(broker.users.by_name.values()) or broker.accounts()  # the implicit `guest`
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
    # RabbitMQ has no such limit, and would reject it in the `vhost-limits` parameter.
    exchanges = vhost.limits.exchanges
    limits = {} if exchanges is None else {"max-exchanges": exchanges}
    return {"name": vhost.name, **metadata, "metadata": metadata, "limits": limits}


def _queues(vhost: VHost, transient: bool) -> Iterator[Row]:
    # A queue without an explicit type would be imported with the default type.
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
            continue  # bindings to the default exchange are implicit
        for binding in exchange.bindings:
            to = binding.destination
            if binding.survives_restart or (transient and getattr(to, "owner", None) is None):
                yield binding_row(vhost, binding)
