"""The commands that change virtual hosts, queues and connections, and those for definitions."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ....admin.api import NotFound, RequestRejected
from ....common.userfiles import write_private
from ...rabbitmqadmin.formats import compact_json
from ...rabbitmqadmin.notices import post_definitions
from ..command import Command, Context
from ..errors import DATA_ERROR, UNAVAILABLE, USAGE, Failure
from ..local_node import LocalNode
from .lists import pid_of

VHOST_ARGUMENTS = "<vhost> [--description TEXT] [--tags A,B] [--default-queue-type TYPE]"
VHOST_OPTIONS = ("description", "tags", "default-queue-type")


def _add_vhost(context: Context, name: str) -> None:
    context.out.banner(f'Adding vhost "{name}" ...')
    context.node.perform("materialize_guest")
    given = _vhost_options(context)
    if given or context.node.find("vhosts", name) is None:
        context.node.request("PUT", "vhosts", name, body=given)


def update_vhost(context: Context, name: str, changes: Mapping[str, object]) -> bool:
    """Change some fields of a virtual host, and return whether it exists."""
    if vhost := context.node.find("vhosts", name):
        kept = {key: vhost[key] for key in ("description", "tags")}
        context.node.request("PUT", "vhosts", name, body={**kept, **changes})
    return vhost is not None


def _vhost_options(context: Context) -> dict[str, str]:
    options = context.options
    return {key.replace("-", "_"): options[key] for key in VHOST_OPTIONS if key in options}


def _update_vhost_metadata(context: Context, name: str) -> None:
    context.out.banner(f'Updating metadata of vhost "{name}" ...')
    if not update_vhost(context, name, _vhost_options(context)):
        raise _no_vhost(name)


def _set_vhost_tags(context: Context, name: str, *tags: str) -> None:
    context.out.banner(f'Setting tags for virtual host "{name}" to [{", ".join(tags)}] ...')
    if not update_vhost(context, name, {"tags": tags}):
        raise _no_vhost(name)


def _delete_vhost(context: Context, name: str) -> None:
    context.out.banner(f'Deleting vhost "{name}" ...')
    if not context.node.delete("vhosts", name):
        raise _no_vhost(name)


def _no_vhost(name: str) -> Failure:
    return Failure(DATA_ERROR, f"Virtual host '{name}' does not exist")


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
        content = LocalNode(context.node).read(path)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise Failure(DATA_ERROR, f"{path} cannot be read: {reason}") from None
    source = "standard input" if path == "-" else f'a file at "{path}"'
    context.out.banner(f"Importing definitions in JSON from {source} ...")
    if not content:
        raise Failure(DATA_ERROR, "the definitions are empty")
    context.node.perform("materialize_guest")
    try:
        post_definitions(context.node, content)
    except RequestRejected as error:
        raise Failure(DATA_ERROR, str(error)) from None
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
        write_private(LocalNode(context.node).view.local_path(path), text.encode())
    except OSError as error:
        raise Failure(DATA_ERROR, f"{path} cannot be written: {error.strerror}") from None


COMMANDS = (
    Command(f"add_vhost {VHOST_ARGUMENTS}", _add_vhost),
    Command(f"update_vhost_metadata {VHOST_ARGUMENTS}", _update_vhost_metadata),
    Command("set_vhost_tags <vhost> [<tag>...]", _set_vhost_tags),
    Command("delete_vhost <vhost>", _delete_vhost),
    Command("purge_queue <queue>", _purge_queue),
    Command("delete_queue <queue> [--if-empty] [--if-unused]", _delete_queue),
    Command("close_all_connections <reason> [--global] [--limit N]", _close_all_connections),
    Command("close_all_user_connections <user> <reason>", _close_all_user_connections),
    Command("close_connection <pid> <reason>", _close_connection),
    Command("import_definitions [<file>] [--format json]", _import_definitions),
    Command("export_definitions <file> [--format json]", _export_definitions),
)
