"""Converts broker objects to RabbitMQ's JSON, for the HTTP API and for definitions files."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from ..core.broker import CoreBroker
from ..model.exchanges import Binding, Exchange
from ..model.passwords import algorithm_of
from ..model.policy import Policy
from ..model.users import User
from ..model.vhost import VHost
from ..wire.as_json import bytes_to_json, to_readable_json

type Row = dict[str, Any]
"""The JSON representation of one object."""
type Fields[T] = Mapping[str, Callable[[T], object]]
"""A getter for each JSON field, for objects whose fields are numerous or expensive to compute."""
OMITTED: Any = object()
"""The value that a getter returns for a field that does not apply to the object."""

ENCODING_BATCH = 200
"""The number of list items that are encoded at a time. The encoder holds the GIL meanwhile."""
# No spaces, because some clients compare a response as a string.
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))

VERBS = ("configure", "write", "read")
VHOST_LIMITS = {"max-connections": "connections", "max-queues": "queues"}
"""RabbitMQ's names for the virtual host limits, mapped to MiniBroker's."""


def row_of[T](fields: Fields[T], item: T) -> Row:
    """Compute all fields of an object, except those that are `OMITTED`."""
    return {name: value for name, get in fields.items() if (value := get(item)) is not OMITTED}


def as_json(value: object) -> object:
    """Convert an AMQP table value to JSON: timestamps to Unix time, bytes to UTF-8 or base64."""
    return to_readable_json(value, _text_or_base64, lambda time: int(time.timestamp()))


def _text_or_base64(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return bytes_to_json(value)


def encode_json(value: object) -> bytes:
    """Encode a response as strictly valid JSON. `as_json` converts values that JSON lacks."""
    if isinstance(value, list):
        starts = range(0, len(value), ENCODING_BATCH)
        return b"[%s]" % b",".join(
            [_encode(value[at : at + ENCODING_BATCH])[1:-1] for at in starts]
        )
    if isinstance(value, dict) and any(map(_is_long_list, value.values())):
        members = [_encode(str(name)) + b":" + encode_json(each) for name, each in value.items()]
        return b"{%s}" % b",".join(members)
    return _encode(value)


def _is_long_list(value: object) -> bool:
    return isinstance(value, list) and len(value) > ENCODING_BATCH


def _encode(value: object) -> bytes:
    try:
        text = _ENCODER.encode(value)
    except TypeError, ValueError:
        text = _ENCODER.encode(as_json(value))
    return text.encode(errors="replace")


def binding_row(vhost: VHost, binding: Binding) -> Row:
    """Return the row for a binding. `vhost` is needed because a binding has no reference to it."""
    return {
        "source": binding.source.name,
        "vhost": vhost.name,
        "destination": binding.destination.name,
        "destination_type": "exchange" if isinstance(binding.destination, Exchange) else "queue",
        "routing_key": binding.routing_key,
        "arguments": as_json(binding.arguments),
    }


def user_row(broker: CoreBroker, user: User) -> Row:
    """Return the row for a user, including the password hash."""
    algorithm = "sha256" if user.password is None else algorithm_of(user.password)
    return {
        "name": user.name,
        "password_hash": user.password or "",
        "hashing_algorithm": f"rabbit_password_hashing_{algorithm}",
        "tags": list(user.tags),
        "limits": broker.user_limits(user.name),
    }


def permission_rows(users: Iterable[User]) -> list[Row]:
    """Return the users' permissions, one row per user and virtual host."""
    return [
        {"user": user.name, "vhost": vhost, **{verb: getattr(may, verb) for verb in VERBS}}
        for user in users
        for vhost, may in user.permissions.items()
    ]


def topic_permission_rows(users: Iterable[User]) -> list[Row]:
    """Return the users' topic permissions, one row per user, virtual host and exchange."""
    return [
        {
            "user": user.name,
            "vhost": vhost,
            "exchange": may.exchange,
            "write": may.write,
            "read": may.read,
        }
        for user in users
        for vhost, topics in user.topics.items()
        for may in topics
    ]


def policy_rows(vhosts: Iterable[VHost], operator: bool = False) -> list[Row]:
    """Return the rows for the policies, or the operator policies, of the virtual hosts."""
    return [policy_row(vhost, each) for vhost in vhosts for each in vhost.policies.list(operator)]


def policy_row(vhost: VHost, policy: Policy) -> Row:
    """Return the row for one policy or operator policy."""
    return {"vhost": vhost.name, "name": policy.name, **_policy_settings(policy)}


def _policy_settings(policy: Policy) -> Row:
    return {
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "definition": as_json(policy.definition),
        "priority": policy.priority,
    }


def vhost_metadata(vhost: VHost) -> Row:
    """Return a virtual host's metadata, with RabbitMQ's defaults for unset fields."""
    description = "Default virtual host" if vhost.name == "/" else ""
    kind = vhost.default_queue_type or ("classic" if vhost.profile.untyped_is_classic else None)
    default = {"default_queue_type": kind} if kind else {}
    return {"description": description, "tags": [], **default, **vhost.metadata}


def vhost_limits(vhost: VHost) -> dict[str, int]:
    """Return the limits that are set on a virtual host, by their RabbitMQ names."""
    found = {name: getattr(vhost.limits, ours) for name, ours in VHOST_LIMITS.items()}
    return {name: limit for name, limit in found.items() if limit is not None}


def parameter_rows(broker: CoreBroker, vhost: VHost) -> list[Row]:
    """Return a virtual host's parameters and, as RabbitMQ does, limits and operator policies."""
    values: dict[tuple[str, str], object] = {}
    if limits := vhost_limits(vhost):
        values["vhost-limits", "limits"] = limits
    for policy in vhost.policies.list(operator=True):
        values["operator_policy", policy.name] = _policy_settings(policy)
    values |= broker.parameters(vhost=vhost.name)
    return [
        {"vhost": vhost.name, "component": component, "name": name, "value": value}
        for (component, name), value in values.items()
    ]
