"""The requests that both versions make. A command's arguments are named as the API's fields."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from typing import Any

from ...common.userfiles import write_private
from .formats import compact_json
from .notices import post_definitions, put_setting
from .session import Session
from .settings import UsageError

PATHS = {
    "binding": "bindings {vhost} e {source} {destination_type:.1} {destination}",
    "connection": "connections {name}",
    "exchange": "exchanges {vhost} {name}",
    "global_parameter": "global-parameters {name}",
    "operator_policy": "operator-policies {vhost} {name}",
    "parameter": "parameters {component} {vhost} {name}",
    "permission": "permissions {vhost} {user}",
    "policy": "policies {vhost} {name}",
    "queue": "queues {vhost} {name}",
    "user": "users {name}",
    "user_limit": "user-limits {user} {name}",
    "vhost": "vhosts {name}",
    "vhost_limit": "vhost-limits {vhost} {name}",
}
JSON_FIELDS = {
    "arguments": dict, "count": int, "definition": dict, "max_hops": int, "max_length_bytes": int,
    "message_ttl": int, "prefetch_count": int, "priority": int, "properties": dict,
    "reconnect_delay": int, "stream_max_segment_size_bytes": int, "ttl": int, "value": object,
}  # fmt: skip
"""The arguments that are JSON documents, with the required type."""


def names_in(syntax: str) -> list[str]:
    """Return the argument names in a syntax of the form `required [optional] [other=default]`."""
    return [word.strip("[]").partition("=")[0] for word in syntax.split()]


def fields_of(syntax: str, given: Mapping[str, str]) -> dict[str, Any]:
    """Validate and decode a command's arguments, and add the defaults. Raises `UsageError`."""
    texts = dict(given)
    for name in texts:
        if name not in names_in(syntax):
            raise UsageError(f'Argument "{name}" is not recognised')
    for word in syntax.split():
        name, has_default, default = word.strip("[]").partition("=")
        if has_default:
            texts.setdefault(name, default)
        elif name == word and name not in texts:
            raise UsageError(f'mandatory argument "{name}" is required')
    return {name: _decode(name, text) for name, text in texts.items()}


def _decode(name: str, text: str) -> object:
    if name not in JSON_FIELDS:
        return text
    try:
        value = json.loads(text)
    except (RecursionError, ValueError) as error:
        raise UsageError(f'Could not parse JSON in "{name}": {error}') from None
    if JSON_FIELDS[name] is dict and value == []:  # RabbitMQ accepts this as an empty table
        return {}
    if not isinstance(value, JSON_FIELDS[name]):
        expected = "an integer" if JSON_FIELDS[name] is int else "a JSON object"
        raise UsageError(f'"{name}" must be {expected}')
    return value


def path_of(kind: str, session: Session, fields: Mapping[str, Any]) -> list[str]:
    """Return the path segments of an object."""
    return [part.format_map({"vhost": session.vhost, **fields}) for part in PATHS[kind].split()]


def declare(kind: str, session: Session, fields: dict[str, Any]) -> None:
    """Create or update an object."""
    path = path_of(kind, session, fields)
    if kind == "user" and not fields.keys() & {"password", "password_hash"}:
        raise UsageError("a password or a password hash is required")
    if "queue_type" in fields:
        fields["arguments"]["x-queue-type"] = fields.pop("queue_type")
    if kind.endswith(("parameter", "policy")):
        put_setting(session, *path, body=fields)
    else:
        session.request("POST" if kind == "binding" else "PUT", *path, body=fields)


def delete(kind: str, session: Session, fields: Mapping[str, Any]) -> None:
    """Delete an object, or close a connection."""
    key = [fields["properties_key"]] if kind == "binding" else []
    session.request("DELETE", *path_of(kind, session, fields), *key)


def purge(kind: str, session: Session, fields: Mapping[str, Any]) -> None:
    """Delete the ready messages of a queue."""
    session.request("DELETE", *path_of(kind, session, fields), "contents")


def publish(session: Session, fields: dict[str, Any]) -> bool:
    """Publish the `payload` or the `payload_file`, and return whether the message was routed."""
    if "payload_file" in fields:
        payload = base64.b64encode(session.local.read(fields.pop("payload_file"))).decode()
        fields.update(payload=payload, payload_encoding="base64")
    path = "exchanges", session.vhost, fields.get("exchange") or "amq.default", "publish"
    body = {"payload_encoding": "string", **fields}
    return bool(session.request("POST", *path, body=body)["routed"])


def get(session: Session, fields: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Fetch messages from a queue."""
    body = {"encoding": "auto", **fields}
    return list(session.request("POST", "queues", session.vhost, fields["queue"], "get", body=body))


def import_definitions(session: Session, path: str, *vhost: str) -> None:
    """Import a definitions file, or standard input for "-"."""
    content = session.local.read(path)
    if not content.strip():
        raise ValueError("the definitions are empty")
    post_definitions(session, content, *vhost)


def export_definitions(session: Session, path: str, *vhost: str) -> None:
    """Write the definitions to a file, or to standard output for "-"."""
    text = compact_json(session.get("definitions", *vhost))
    if path == "-":
        print(text)
    else:
        write_private(session.local.view.local_path(path), text.encode())
