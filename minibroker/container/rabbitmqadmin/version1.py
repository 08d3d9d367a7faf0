"""The commands of version 1, whose arguments have the form `name=value`."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from . import operations
from .formats import version1_lines
from .notices import WARNING_FIELD, warn_of_inactive
from .session import Session
from .settings import UsageError

DECLARATION = "[auto_delete=false] [durable=true] [arguments={}]"
POLICY = "name pattern definition [priority=0] [apply-to]"
SYNTAX = {
    "declare binding": "source destination [destination_type=queue] [routing_key=] [arguments={}]",
    "declare exchange": f"name type [internal=false] {DECLARATION}",
    "declare operator_policy": POLICY,
    "declare parameter": "component name value",
    "declare permission": "vhost user configure write read",
    "declare policy": POLICY,
    "declare queue": f"name {DECLARATION} [node] [queue_type]",
    "declare user": "name tags [password] [password_hash] [hashing_algorithm]",
    "declare vhost": "name [tracing] [default_queue_type]",
    "declare vhost_limit": "vhost name value",
    "delete binding": "source destination_type destination [properties_key=~]",
    "delete exchange": "name",
    "delete operator_policy": "name",
    "delete parameter": "component name",
    "delete permission": "vhost user",
    "delete policy": "name",
    "delete queue": "name",
    "delete user": "name",
    "delete vhost": "name",
    "delete vhost_limit": "vhost name",
    "close connection": "name",
    "purge queue": "name",
    "publish": "routing_key [exchange] [payload] [payload_encoding] [properties={}]",
    "get": "queue [count=1] [ackmode=ack_requeue_true] [encoding] [payload_file]",
}
DEFAULT_COLUMNS = {
    "list bindings": "source destination routing_key",
    "list channels": "name user",
    "list connections": "name user channels",
    "list consumers": "",
    "list exchanges": "name type",
    "list nodes": "name type mem_used",
    "list operator_policies": "",
    "list parameters": "",
    "list permissions": "",
    "list policies": "",
    "list queues": "name messages",
    "list users": "",
    "list vhost_limits": "",
    "list vhosts": "name messages",
    "show overview": "rabbitmq_version cluster_name queue_totals.messages object_totals.queues",
}
"""An empty text selects all columns."""
ONE_WORD = {"export", "get", "import", "publish"}
LISTED_BY_VHOST = ("bindings", "consumers", "exchanges", "queues")
PAYLOAD_FILE_COLUMNS = ("routing_key", "exchange", "message_count", "payload_bytes", "redelivered")


def usages() -> Iterator[str]:
    """Yield a line of help for each command."""
    for name, syntax in SYNTAX.items():
        words = (re.sub(r"^(\[?[\w-]+)(\]?)$", r"\1=...\2", word) for word in syntax.split())
        yield " ".join([name, *words])
    yield from (f"{name} [<column>...]" for name in DEFAULT_COLUMNS)
    yield from ("export <file>", "import <file>")


def parse(words: list[str]) -> Callable[[Session], None]:
    """Return the function that runs a command. Raises `UsageError`."""
    verb, name = words[0], " ".join(words[:2])
    if verb in {"publish", "get"}:
        return partial(_publish if verb == "publish" else _get, _fields(verb, words[1:]))
    if verb in {"import", "export"}:
        if len(words) != 2:
            raise UsageError("Exactly one argument required")
        return partial(_import if verb == "import" else _export, words[1])
    if name in DEFAULT_COLUMNS:
        return partial(_list, name, words[2:])
    if name in SYNTAX:
        return partial(_change, name, _fields(name, words[2:]))
    name = re.sub(r"=.*", "=...", name, flags=re.DOTALL)  # the value may be a password
    raise UsageError(f"Command '{name}' is not supported by MiniBroker's rabbitmqadmin")


def _fields(command: str, words: list[str]) -> dict[str, Any]:
    if not all("=" in word for word in words):
        raise UsageError(f"the arguments of '{command}' must be in the name=value format")
    return operations.fields_of(SYNTAX[command], dict(word.split("=", 1) for word in words))


def _print(session: Session, items: list[dict[str, Any]], columns: Sequence[str]) -> None:
    for line in version1_lines(items, columns, session.settings):
        print(line)


def _chosen_vhost(session: Session) -> list[str]:
    return [session.vhost] if session.settings.get("vhost") else []


def _change(command: str, fields: dict[str, Any], session: Session) -> None:
    verb, kind = command.split()
    change = {"declare": operations.declare, "purge": operations.purge}.get(verb, operations.delete)
    change(kind, session, fields)
    session.say(f"{kind} {verb}d")


def _list(command: str, columns: list[str], session: Session) -> None:
    (verb, kind), settings = command.split(), session.settings
    if not (columns or "depth" in settings or settings.get("format", "").endswith("json")):
        columns = DEFAULT_COLUMNS[command].split()
    query = {name: settings[name] for name in ("sort", "sort_reverse") if name in settings}
    if columns:
        query["columns"] = ",".join([*columns, WARNING_FIELD])
    vhost = _chosen_vhost(session) if kind in LISTED_BY_VHOST else []
    found = session.get(kind.replace("_", "-"), *vhost, **query)
    items = [found] if verb == "show" else found
    warn_of_inactive(items)
    _print(session, items, columns)


def _publish(fields: dict[str, Any], session: Session) -> None:
    if "payload" not in fields:
        fields["payload_file"] = "-"
    is_routed = operations.publish(session, fields)
    session.say("Message published" if is_routed else "Message published but NOT routed")


def _get(fields: dict[str, Any], session: Session) -> None:
    if not fields.get("payload_file"):
        _print(session, operations.get(session, fields), ())
        return
    if fields["count"] != 1:
        raise UsageError("Cannot get multiple messages using payload_file")
    path = Path(session.local.view.local_path(fields["payload_file"]))
    if path.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK):
        raise UsageError(f"{path} cannot be written")  # checked before the message is removed
    messages = operations.get(session, fields)
    if not messages:
        raise ValueError(f"queue {fields['queue']!r} is empty")
    payload, is_encoded = messages[0]["payload"], messages[0]["payload_encoding"] == "base64"
    path.write_bytes(base64.b64decode(payload) if is_encoded else payload.encode())
    _print(session, messages, PAYLOAD_FILE_COLUMNS)


def _import(path: str, session: Session) -> None:
    operations.import_definitions(session, path, *_chosen_vhost(session))
    session.say(  # the original also swaps the host and the path
        f'Uploaded definitions from "{session.host}" to {path}. The import process may take some '
        "time. Consult server logs to track progress."
    )


def _export(path: str, session: Session) -> None:
    operations.export_definitions(session, path, *_chosen_vhost(session))
    if path != "-":
        session.say(f'Exported definitions for {session.host} to "{path}"')
