"""What is declared in a broker, in the words of RabbitMQ's definitions; how two exports differ."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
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
    metadata = {"description": "", "tags": [], **vhost.metadata}
    exchanges = vhost.limits.exchanges  # a limit that RabbitMQ does not have, and refuses elsewhere
    limits = {} if exchanges is None else {"max-exchanges": exchanges}
    return {"name": vhost.name, **metadata, "metadata": metadata, "limits": limits}


def _queues(vhost: VHost, transient: bool) -> Iterator[Row]:
    for queue in vhost.queues.values():
        declared = queue.declaration
        if queue.owner is None and (declared.durable or transient):
            yield {
                "name": queue.name,
                "vhost": vhost.name,
                "durable": declared.durable,
                "auto_delete": declared.auto_delete,
                "arguments": as_json(declared.arguments),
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


# -- what an import changes: the difference between the exports before and after it

SECTIONS = {
    "vhosts": "vhost {name!r}",
    "users": "user {name!r}",
    "permissions": "permissions of {user!r} in vhost {vhost!r}",
    "topic_permissions": "topic permissions of {user!r} for {exchange!r} in vhost {vhost!r}",
    "global_parameters": "global parameter {name!r}",
    "parameters": "{component} {name!r} in vhost {vhost!r}",
    "policies": "policy {name!r} in vhost {vhost!r}",
    "exchanges": "exchange {name!r} in vhost {vhost!r}",
    "queues": "queue {name!r} in vhost {vhost!r}",
    "bindings": "binding of {destination_type} {destination!r} to {source!r} by {routing_key!r}"
    "{with_arguments} in vhost {vhost!r}",
}
"""The lists of a file, and what a thing in each is called, which also tells them apart."""


@dataclass
class Changes:
    """What an import changes, each thing in words that name it. False if that is nothing."""

    created: list[str] = field(default_factory=list)
    changed: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    """Only `guest`, who is there as long as there is no user."""
    left_out: list[str] = field(default_factory=list)
    """What the file has and the broker does not take over, with the reason."""

    def __bool__(self) -> bool:
        return bool(self.created or self.changed or self.removed)

    def __str__(self) -> str:
        parts = {"created": self.created, "changed": self.changed, "removed": self.removed}
        said = [f"{len(things)} {what}" for what, things in parts.items() if things]
        return ", ".join(said) or "nothing changed"

    def lines(self) -> Iterator[str]:
        """All of it, for people: a line for each thing."""
        for what in ("created", "changed", "removed", "left_out"):
            for thing in getattr(self, what):
                yield f"{what.replace('_', ' ')}: {thing}"


def difference(before: Mapping[str, Any], after: Mapping[str, Any]) -> Changes:
    """What has to happen for one export to become another."""
    changes = Changes()
    for section, words in SECTIONS.items():
        old = {_named(words, item): item for item in before[section]}
        new = {_named(words, item): item for item in after[section]}
        changes.created += [name for name in new if name not in old]
        changes.changed += [name for name in new if name in old and new[name] != old[name]]
        changes.removed += [name for name in old if name not in new]
    return changes


def _named(words: str, item: Mapping[str, Any]) -> str:
    arguments = item.get("arguments")
    return words.format(**item, with_arguments=f" and {arguments}" if arguments else "")
