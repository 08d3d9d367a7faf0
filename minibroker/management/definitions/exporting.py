"""Everything that is declared in a broker, in the words of RabbitMQ's definitions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Any, TypeAlias

from ...model.exchanges import Exchange
from ...model.parameters import USER_LIMITS
from ...model.passwords import algorithm_of
from ...model.users import GUEST, NOBODY
from ..node import as_json

if TYPE_CHECKING:
    from ...broker.broker import Broker
    from ...model.policy import Policy
    from ...model.vhost import VHost

Items: TypeAlias = Iterator[dict[str, Any]]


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
    with broker.host.guard:
        if vhost is not None and vhost not in broker.vhosts:
            raise KeyError(f"no vhost {vhost!r}")
        hosts = list(broker.vhosts.values()) if vhost is None else [broker.vhosts[vhost]]
        if vhost is None:
            found["users"] = list(_users(broker))
            found["vhosts"] = [_vhost(each) for each in hosts]
            found["permissions"] = list(_permissions(broker))
            found["topic_permissions"] = list(_topic_permissions(broker))
            found["global_parameters"] = [
                {"name": name, "value": value}
                for (_, name), value in broker.parameters(vhost=None).items()
            ]
        found["parameters"] = list(chain.from_iterable(_parameters(broker, each) for each in hosts))
        found["policies"] = [
            {"vhost": each.name, "name": policy.name, **_settings(policy)}
            for each in hosts
            for policy in each.policies.list()
        ]
        for section, make in (
            ("queues", _queues),
            ("exchanges", _exchanges),
            ("bindings", _bindings),
        ):
            found[section] = list(chain.from_iterable(make(each, transient) for each in hosts))
    if vhost is not None:
        for section in ("parameters", "policies", "queues", "exchanges", "bindings"):
            for item in found[section]:
                del item["vhost"]
    return found


# -- who may do what


def _users(broker: Broker) -> Items:
    if not broker.users.by_name:
        yield _user(GUEST, NOBODY, ["administrator"], {})
    for user in broker.users.by_name.values():
        limits = broker.host.parameters.get((None, USER_LIMITS, user.name), {})
        if user.connections is not None:
            limits = {"max-connections": user.connections, **limits}
        yield _user(user.name, user.password, user.tags, limits)


def _user(
    name: str, password: str | None, tags: Iterable[str], limits: Mapping[str, int]
) -> dict[str, Any]:
    algorithm = "sha256" if password is None else algorithm_of(password)
    return {
        "name": name,
        "password_hash": password or "",
        "hashing_algorithm": f"rabbit_password_hashing_{algorithm}",
        "tags": sorted(tags),
        "limits": limits,
    }


def _permissions(broker: Broker) -> Items:
    if not broker.users.by_name:
        for vhost in broker.vhosts:
            yield {"user": GUEST, "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}
    for user in broker.users.by_name.values():
        for vhost, may in user.permissions.items():
            yield {
                "user": user.name,
                "vhost": vhost,
                "configure": may.configure,
                "write": may.write,
                "read": may.read,
            }


def _topic_permissions(broker: Broker) -> Items:
    for user in broker.users.by_name.values():
        for vhost, several in user.topics.items():
            for may in several:
                yield {
                    "user": user.name,
                    "vhost": vhost,
                    "exchange": may.exchange,
                    "write": may.write,
                    "read": may.read,
                }


# -- what there is


def _vhost(vhost: VHost) -> dict[str, Any]:
    said = {"description": "", "tags": [], **vhost.metadata}
    exchanges = vhost.limits.exchanges  # a limit that RabbitMQ does not have, and refuses elsewhere
    limits = {} if exchanges is None else {"max-exchanges": exchanges}
    return {"name": vhost.name, **said, "metadata": said, "limits": limits}


def _parameters(broker: Broker, vhost: VHost) -> Items:
    def parameter(component: str, name: str, value: object) -> dict[str, Any]:
        return {"vhost": vhost.name, "component": component, "name": name, "value": value}

    limits = {"max-connections": vhost.limits.connections, "max-queues": vhost.limits.queues}
    given = {name: limit for name, limit in limits.items() if limit is not None}
    if given:
        yield parameter("vhost-limits", "limits", given)
    for policy in vhost.policies.list(operator=True):
        yield parameter("operator_policy", policy.name, _settings(policy))
    for (component, name), value in broker.parameters(vhost=vhost.name).items():
        yield parameter(component, name, value)


def _settings(policy: Policy) -> dict[str, Any]:
    return {
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "definition": as_json(policy.definition),
        "priority": policy.priority,
    }


def _queues(vhost: VHost, transient: bool) -> Items:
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


def _exchanges(vhost: VHost, transient: bool) -> Items:
    for exchange in vhost.exchanges.values():
        # Those with the prefix are there in each virtual host.
        if (
            exchange.name
            and not exchange.name.startswith("amq.")
            and (exchange.durable or transient)
        ):
            yield {
                "name": exchange.name,
                "vhost": vhost.name,
                "type": exchange.type,
                "durable": exchange.durable,
                "auto_delete": exchange.auto_delete,
                "internal": exchange.internal,
                "arguments": as_json(exchange.arguments),
            }


def _bindings(vhost: VHost, transient: bool) -> Items:
    for exchange in vhost.exchanges.values():
        if not exchange.name:
            continue  # each queue is bound to the default exchange
        for binding in exchange.bindings:
            to = binding.destination
            if binding.lasting or (transient and getattr(to, "owner", None) is None):
                yield {
                    "source": exchange.name,
                    "vhost": vhost.name,
                    "destination": to.name,
                    "destination_type": "exchange" if isinstance(to, Exchange) else "queue",
                    "routing_key": binding.routing_key,
                    "arguments": as_json(binding.arguments),
                }
