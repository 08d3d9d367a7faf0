"""Exports a broker's definitions in RabbitMQ's format."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from ...core.broker import CoreBroker
from ...model.exchanges import Binding, Exchange
from ...model.queues import BaseQueue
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

VHOST_SECTIONS = ("parameters", "policies", "queues", "exchanges", "bindings")


def export_definitions(
    broker: CoreBroker, vhost: str | None = None, *, transient: bool = False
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
    # The lock is held only while one user or one virtual host's objects are listed.
    with broker._model.lock:
        vhosts = list(broker.vhosts.values()) if vhost is None else [broker._model.vhost(vhost)]
    if vhost is None:
        found |= _broker_wide(broker, vhosts)
    sections: dict[str, list[Row]] = {name: [] for name in VHOST_SECTIONS}
    for each in vhosts:
        for name, rows in zip(VHOST_SECTIONS, _contents(broker, each, transient), strict=True):
            sections[name] += rows
    if vhost is not None:
        for row in chain(*sections.values()):
            del row["vhost"]
    return found | sections


def _broker_wide(broker: CoreBroker, vhosts: list[VHost]) -> dict[str, list[Row]]:
    with broker._model.lock:
        accounts = list(broker.users.by_name.values()) or broker.accounts()  # the implicit `guest`
    users = []
    for account in accounts:
        with broker._model.lock:
            users.append(account.copy())
    names = {each.name for each in vhosts}  # an import would reject a newer one's permissions
    return {
        "users": [user_row(broker, user) for user in users],
        "vhosts": [_vhost(each) for each in vhosts],
        "permissions": [row for row in permission_rows(users) if row["vhost"] in names],
        "topic_permissions": [row for row in topic_permission_rows(users) if row["vhost"] in names],
        "global_parameters": [
            {"name": name, "value": as_json(value)}
            for (_, name), value in broker.parameters(vhost=None).items()
        ],
    }


def _contents(broker: CoreBroker, vhost: VHost, transient: bool) -> list[Iterable[Row]]:
    """Return the rows of each of `VHOST_SECTIONS` for one virtual host."""
    with broker._model.lock:
        parameters, policies = parameter_rows(broker, vhost), policy_rows([vhost])
        queues, exchanges = list(vhost.queues.values()), list(vhost.exchanges.values())
        # Bindings to the default exchange are implicit.
        bindings = list(chain.from_iterable(each.bindings for each in exchanges if each.name))
    json_parameters: Iterable[Row] = (row | {"value": as_json(row["value"])} for row in parameters)
    return [
        json_parameters,
        policies,
        _queues(vhost, queues, transient),
        _exchanges(vhost, exchanges, transient),
        _bindings(vhost, bindings, transient),
    ]


def _vhost(vhost: VHost) -> Row:
    metadata = vhost_metadata(vhost)
    # RabbitMQ has no such limit, and would reject it in the `vhost-limits` parameter.
    exchanges = vhost.limits.exchanges
    limits = {} if exchanges is None else {"max-exchanges": exchanges}
    return {"name": vhost.name, **metadata, "metadata": metadata, "limits": limits}


def _queues(vhost: VHost, queues: list[BaseQueue], transient: bool) -> Iterator[Row]:
    # A queue without an explicit type would be imported with the default type.
    typed = vhost.profile.untyped_is_classic or vhost.default_queue_type not in {None, "classic"}
    for queue in queues:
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


def _exchanges(vhost: VHost, exchanges: list[Exchange], transient: bool) -> Iterator[Row]:
    for exchange in exchanges:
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


def _bindings(vhost: VHost, bindings: list[Binding], transient: bool) -> Iterator[Row]:
    for binding in bindings:
        to = binding.destination
        is_exclusive = isinstance(to, BaseQueue) and to.owner is not None
        if binding.survives_restart or (transient and not is_exclusive):
            yield binding_row(vhost, binding)
