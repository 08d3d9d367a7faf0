"""Policies, and parameters of virtual hosts and of the broker."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ..asked import bad_request, not_found
from ..lists import Fields, detailed, listed
from ..node import as_json
from ..resource import Resource, put
from .vhosts import vhost_limits

if TYPE_CHECKING:
    from collections.abc import Callable

    from ...model.policy import Policy
    from ...model.vhost import VHost
    from ..asked import Asked
    from ..node import Shown

Found = tuple["VHost", "Policy"]
"""A policy, and where it applies."""


def policy_fields(_: Shown) -> Fields[Found]:
    """How a policy is shown."""
    return {
        "vhost": lambda found: found[0].name,
        "name": lambda found: found[1].name,
        "pattern": lambda found: found[1].pattern,
        "apply-to": lambda found: found[1].apply_to,
        "definition": lambda found: as_json(found[1].definition),
        "priority": lambda found: found[1].priority,
    }


class _Policies:
    """The endpoints of one of the two kinds."""

    def __init__(self, path: str, operator: bool) -> None:
        self.path = path
        self.operator = operator

    def resources(self) -> tuple[Resource, ...]:
        one: dict[str, Callable[[Asked], object]] = {
            "GET": self._policy,
            "PUT": self._put,
            "DELETE": self._delete,
        }
        return (
            Resource(self.path, {"GET": self._policies}),
            Resource(f"{self.path}/{{vhost}}", {"GET": self._policies}),
            Resource(f"{self.path}/{{vhost}}/{{policy}}", one),
        )

    def _all(self, vhost: VHost) -> tuple[Policy, ...]:
        return vhost.policies.list(self.operator)

    def _policies(self, asked: Asked) -> object:
        found = [(vhost, policy) for vhost in asked.vhosts() for policy in self._all(vhost)]
        return listed(asked, found, asked.shown.fields(policy_fields))

    def _find(self, asked: Asked) -> Found | None:
        vhost, name = asked.vhost, asked.names["policy"]
        return next(((vhost, each) for each in self._all(vhost) if each.name == name), None)

    def _policy(self, asked: Asked) -> object:
        found = self._find(asked)
        if found is None:
            raise not_found()
        return detailed(asked, found, asked.shown.fields(policy_fields))

    def _may_set(self, asked: Asked) -> None:
        asked.login.ensure("administrator" if self.operator else "policymaker")

    def _put(self, asked: Asked) -> object:
        self._may_set(asked)
        was_there = self._find(asked) is not None
        asked.ensure_keys("pattern", "definition")
        apply_to: Any = asked.text("apply-to", "all")
        asked.broker.set_policy(
            asked.names["policy"],
            asked.text("pattern"),
            asked.table("definition"),
            vhost=asked.names["vhost"],
            priority=asked.number("priority", 0),
            apply_to=apply_to,
            operator=self.operator,
        )
        return put(was_there)

    def _delete(self, asked: Asked) -> None:
        self._may_set(asked)
        vhost, name = asked.vhost.name, asked.names["policy"]
        if not asked.broker.delete_policy(name, vhost=vhost, operator=self.operator):
            raise not_found()


LIMITS = "vhost-limits"
Parameter = dict[str, Any]


def _parameter_fields(_: Shown) -> Fields[Parameter]:
    return {
        "value": lambda found: found["value"],
        "vhost": lambda found: found["vhost"],
        "component": lambda found: found["component"],
        "name": lambda found: found["name"],
    }


def _of_vhost(asked: Asked, vhost: VHost) -> list[Parameter]:
    """What is kept for a virtual host, and what RabbitMQ has as parameters: limits, and policies of
    operators.
    """
    limits = vhost_limits(vhost)
    found: dict[tuple[str, str], Any] = {(LIMITS, "limits"): limits} if limits else {}
    for policy in vhost.policies.list(operator=True):
        found["operator_policy", policy.name] = {
            "pattern": policy.pattern,
            "definition": as_json(policy.definition),
            "priority": policy.priority,
            "apply-to": policy.apply_to,
        }
    found.update(asked.broker.parameters(vhost=vhost.name))
    return [
        {"value": value, "vhost": vhost.name, "component": component, "name": name}
        for (component, name), value in found.items()
        if asked.names.get("component", component) == component
    ]


def _all(asked: Asked) -> list[Parameter]:
    return [each for vhost in asked.vhosts() for each in _of_vhost(asked, vhost)]


def _parameters(asked: Asked) -> object:
    return listed(asked, _all(asked), asked.shown.fields(_parameter_fields))


def _find(asked: Asked) -> Parameter | None:
    return next((each for each in _all(asked) if each["name"] == asked.names["name"]), None)


def _parameter(asked: Asked) -> object:
    found = _find(asked)
    if found is None:
        raise not_found()
    return detailed(asked, found, asked.shown.fields(_parameter_fields))


def _put(asked: Asked) -> object:
    component = asked.names["component"]
    if component != LIMITS:
        # Kept in silence, a shovel would be believed to work.
        raise bad_request(f"Validation failed\n\ncomponent {component} not found\n")
    was_there, said = _find(asked) is not None, asked.table("value")
    limits = asked.vhost.limits
    asked.broker.set_limits(
        asked.vhost.name,
        queues=said.get("max-queues"),
        exchanges=limits.exchanges,
        connections=said.get("max-connections"),
    )
    return put(was_there)


def _delete(asked: Asked) -> None:
    if _find(asked) is None:
        raise not_found()
    component, name, vhost = asked.names["component"], asked.names["name"], asked.vhost
    if component == LIMITS:
        asked.broker.set_limits(vhost.name, exchanges=vhost.limits.exchanges)
    elif component == "operator_policy":
        asked.broker.delete_policy(name, vhost=vhost.name, operator=True)
    else:
        asked.broker.set_parameter(component, name, None, vhost=vhost.name)


# -- those of the broker


def _globals(asked: Asked) -> dict[str, Any]:
    shown = asked.shown
    always = {"cluster_name": shown.cluster_name, "internal_cluster_id": shown.cluster_id}
    found = {name: value for (_, name), value in asked.broker.parameters("", vhost=None).items()}
    return dict(sorted((always | found).items()))


def _global_parameters(asked: Asked) -> object:
    return [{"name": name, "value": value} for name, value in _globals(asked).items()]


def _global_parameter(asked: Asked) -> object:
    name = asked.names["name"]
    found = _globals(asked)
    if name not in found:
        raise not_found()
    return {"name": name, "value": found[name]}


def _put_global(asked: Asked) -> object:
    asked.ensure_keys("value")
    name = asked.names["name"]
    was_there = name in _globals(asked)
    asked.broker.set_parameter("", name, asked.body["value"], vhost=None)
    return put(was_there)


def _delete_global(asked: Asked) -> None:
    _global_parameter(asked)
    asked.broker.set_parameter("", asked.names["name"], None, vhost=None)


def _cluster_name(asked: Asked) -> object:
    return {"name": asked.shown.cluster_name}


def _rename(asked: Asked) -> None:
    asked.login.ensure("administrator")
    asked.ensure_keys("name")
    asked.broker.set_parameter("", "cluster_name", asked.text("name"), vhost=None)


ONE = "/parameters/{component}/{vhost}/{name}"

RESOURCES = (
    *_Policies("/policies", operator=False).resources(),
    *_Policies("/operator-policies", operator=True).resources(),
    Resource("/parameters", {"GET": _parameters}, "policymaker"),
    Resource("/parameters/{component}", {"GET": _parameters}, "policymaker"),
    Resource("/parameters/{component}/{vhost}", {"GET": _parameters}, "policymaker"),
    Resource(ONE, {"GET": _parameter, "PUT": _put, "DELETE": _delete}, "policymaker"),
    Resource("/global-parameters", {"GET": _global_parameters}, "policymaker"),
    Resource(
        "/global-parameters/{name}",
        {"GET": _global_parameter, "PUT": _put_global, "DELETE": _delete_global},
        "policymaker",
    ),
    Resource("/cluster-name", {"GET": _cluster_name, "PUT": _rename}),
)
