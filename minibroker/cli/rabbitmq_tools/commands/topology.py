"""The commands that change virtual hosts, queues and connections, and those for definitions."""

from __future__ import annotations

import json
import sys
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

from ....common.userfiles import read_limited
from ...remote.api import NotFound, RequestRejected
from ..command import Command, Context
from ..errors import DATA_ERROR, UNAVAILABLE, USAGE, Failure
from ..output import compact_json
from .lists import pid_of

MAX_DEFINITIONS_SIZE = 256 << 20
VHOST_OPTIONS = ("description", "tags", "default-queue-type")


def _add_vhost(context: Context, name: str) -> None:
    context.out.banner(f'Adding vhost "{name}" ...')
    context.node.perform("materialize_guest")
    given = {key: context.options[key] for key in VHOST_OPTIONS if key in context.options}
    if given or context.node.find("vhosts", name) is None:
        body = {key.replace("-", "_"): value for key, value in given.items()}
        context.node.request("PUT", "vhosts", name, body=body)


def _delete_vhost(context: Context, name: str) -> None:
    context.out.banner(f'Deleting vhost "{name}" ...')
    if not context.node.delete("vhosts", name):
        raise Failure(DATA_ERROR, f"Virtual host '{name}' does not exist")


# -- Queues


def _purge_queue(context: Context, name: str) -> None:
    context.out.banner(f"Purging queue '{name}' in vhost '{context.vhost}' ...")
    if not context.node.delete("queues", context.vhost, name, "contents"):
        raise Failure(DATA_ERROR, f"there is no queue '{name}' in vhost '{context.vhost}'")


def _delete_queue(context: Context, name: str) -> None:
    conditions = [each for each in ("empty", "unused") if f"if-{each}" in context.options]
    shown = "and ".join(f"if queue is {each} " for each in conditions)
    context.out.banner(f"Deleting queue '{name}' on vhost '{context.vhost}' {shown}...")
    path, query = ("queues", context.vhost, name), {f"if-{each}": "true" for each in conditions}
    try:
        count = context.node.get(*path)["messages_ready"]
        context.node.request("DELETE", *path, query=query)
    except RequestRejected as error:
        raise Failure(USAGE, str(error)) from None
    context.out.result(f"Queue was successfully deleted with {count} ready messages")


# -- Connections


def _close(context: Context, names: list[str], reason: str) -> None:
    headers = {"X-Reason": " ".join(reason.encode("latin-1", "replace").decode("latin-1").split())}
    for name in names:
        with suppress(NotFound):  # it has closed in the meantime
            context.node.request("DELETE", "connections", name, headers=headers)


def _connections(context: Context) -> list[dict[str, Any]]:
    return list(context.node.get("connections", columns="name,vhost,user"))


def _close_all_connections(context: Context, reason: str) -> None:
    is_global, limit = "global" in context.options, context.integer("limit", 0)
    if is_global:
        scope = f"all connections to node {context.node_name} (across all vhosts)"
    else:
        scope = f"{limit or 'all'} connections in vhost {context.vhost}"
    context.out.banner(f"Closing {scope}, reason: {reason}...")
    found = [row for row in _connections(context) if is_global or row["vhost"] == context.vhost]
    names = [row["name"] for row in found[: limit or None]]
    _close(context, names, reason)
    context.out.result(f"Closed {len(names)} connections")


def _close_all_user_connections(context: Context, user: str, reason: str) -> None:
    context.out.banner(f"Closing connections of user {user}, reason: {reason}...")
    _close(context, [row["name"] for row in _connections(context) if row["user"] == user], reason)


def _close_connection(context: Context, pid: str, reason: str) -> None:
    context.out.banner(f"Closing connection {pid}, reason: {reason}...")
    names = [row["name"] for row in _connections(context)]
    if not (found := [name for name in names if pid_of(name, context.node_name) == pid]):
        raise Failure(UNAVAILABLE, f"there is no connection {pid}; see 'list_connections pid'")
    _close(context, found, reason)


# -- Definitions


def _require_json(context: Context) -> None:
    if (name := context.options.get("format", "json")).lower() != "json":
        raise Failure(USAGE, f"MiniBroker does not support the format {name!r}; use json")


def _import_definitions(context: Context, path: str = "-") -> None:
    _require_json(context)
    try:
        with nullcontext(sys.stdin.buffer) if path == "-" else Path(path).open("rb") as file:
            content = read_limited(file, MAX_DEFINITIONS_SIZE)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise Failure(DATA_ERROR, f"{path} cannot be read: {reason}") from None
    source = "standard input" if path == "-" else f'a file at "{path}"'
    context.out.banner(f"Importing definitions in JSON from {source} ...")
    if not content:
        raise Failure(DATA_ERROR, "the definitions are empty")
    context.node.perform("materialize_guest")
    status, _, reply = context.node.send("POST", "/api/definitions", content)
    if status >= 400:
        raise Failure(DATA_ERROR, json.loads(reply)["reason"])
    context.out.banner(
        "Successfully started definition import. This process is asynchronous and can take some "
        "time. Watch target node logs for completion."
    )


def _export_definitions(context: Context, path: str) -> None:
    _require_json(context)
    text = compact_json(context.node.get("definitions"))
    if path == "-":
        print(text)
        return
    context.out.banner(f'Exporting definitions in JSON to a file at "{path}" ...')
    try:
        Path(path).write_text(text, encoding="utf-8")
    except OSError as error:
        raise Failure(DATA_ERROR, f"{path} cannot be written: {error.strerror}") from None


COMMANDS = (
    Command(
        "add_vhost <vhost> [--description TEXT] [--tags A,B] [--default-queue-type TYPE]",
        _add_vhost,
    ),
    Command("delete_vhost <vhost>", _delete_vhost),
    Command("purge_queue <queue>", _purge_queue),
    Command("delete_queue <queue> [--if-empty] [--if-unused]", _delete_queue),
    Command("close_all_connections <reason> [--global] [--limit N]", _close_all_connections),
    Command("close_all_user_connections <user> <reason>", _close_all_user_connections),
    Command("close_connection <pid> <reason>", _close_connection),
    Command("import_definitions [<file>] [--format json]", _import_definitions),
    Command("export_definitions <file> [--format json]", _export_definitions),
)
