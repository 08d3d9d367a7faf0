"""The `declare`, `delete` and `close` commands."""

from __future__ import annotations

import getpass
import json
import sys
from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from ...admin.api import VHOST_SCOPED, Api, NotFound, RequestRejected
from ...common.advice import list_choices
from ...common.safe_text import printable
from ...common.userfiles import read_password
from .text import print_done, print_warnings


def string_pairs(items: list[str] | None) -> dict[str, str]:
    """Parse `NAME=VALUE` items into a dict of strings. Raises `ValueError`."""
    found: dict[str, str] = {}
    for each in items or ():
        name, equals, value = each.partition("=")
        if not equals or not name:
            raise ValueError(f"expected NAME=VALUE, not {each!r}")
        found[name] = value
    return found


def json_pairs(items: list[str] | None) -> dict[str, Any]:
    """Parse `NAME=VALUE` items into a dict, decoding each value that is valid JSON."""
    found: dict[str, Any] = string_pairs(items)
    for name, text in found.items():
        with suppress(ValueError):
            found[name] = json.loads(text)
    return found


def _queue(options: Namespace) -> dict[str, Any]:
    arguments = json_pairs(options.argument)
    if options.type and arguments.setdefault("x-queue-type", options.type) != options.type:
        raise ValueError("--type differs from the argument x-queue-type")
    return _declaration(options, arguments)


def _exchange(options: Namespace) -> dict[str, Any]:
    return {"type": options.type, **_declaration(options, json_pairs(options.argument))}


def _declaration(options: Namespace, arguments: dict[str, Any]) -> dict[str, Any]:
    durable, auto_delete = not options.transient, options.auto_delete
    return {"durable": durable, "auto_delete": auto_delete, "arguments": arguments}


def _user(options: Namespace) -> dict[str, Any]:
    password = options.password
    if password is None:  # other users of the machine can see the command line
        is_terminal = sys.stdin.isatty()
        password = getpass.getpass() if is_terminal else read_password(sys.stdin.buffer)
    if not password:
        raise ValueError("a password is required; pass it with --password or on standard input")
    return {"password": password, "tags": options.tags}


def _policy(options: Namespace) -> dict[str, Any]:
    if not options.set:
        raise ValueError("a policy requires at least one setting, such as --set max-length=1000")
    return {
        "pattern": options.pattern,
        "definition": json_pairs(options.set),
        "apply-to": options.apply_to,
        "priority": options.priority,
    }


def _permissions(options: Namespace) -> dict[str, Any]:
    return {"configure": options.configure, "write": options.write, "read": options.read}


class Kind(NamedTuple):
    """A kind of object that is declared and deleted by name."""

    path: str
    body: Callable[[Namespace], dict[str, Any]]
    """Builds the request body that declares the object."""
    help: str


OBJECTS = {
    "queue": Kind("queues", _queue, "a queue (durable by default)"),
    "exchange": Kind("exchanges", _exchange, "an exchange (durable by default)"),
    "vhost": Kind("vhosts", lambda _: {}, "a virtual host"),
    "user": Kind("users", _user, "a user (declare an existing user to change the password)"),
    "permissions": Kind(
        "permissions",
        _permissions,
        "a user's permissions in a virtual host (full access if no pattern is given)",
    ),
    "policy": Kind("policies", _policy, "a policy"),
}


def run_declare(api: Api, options: Namespace) -> None:
    """Run `minibroker declare`: create or update an object through the management API.

    An existing virtual host is left unchanged.
    """
    if options.object == "binding":
        body = {"routing_key": options.key, "arguments": json_pairs(options.argument)}
        api.request("POST", *_path(options), body=body)
        if options.json:
            print_done(options, "declared", "binding", options.name)
        else:
            print(f"bound {printable(options.name)} to exchange {printable(options.source)}")
        return
    if options.object in {"queue", "exchange"} and options.transient:
        api.ensure_keeps_transient()
    if options.object == "user" and options.tags is None:
        options.tags = _tags_of(api, options.name)
    if options.object == "permissions":
        vars(options).update(_complete_permissions(api, options))
    losses = _policy_losses(api, options, "PUT")
    # A PUT on an existing virtual host would reset its description and default queue type.
    if options.object != "vhost" or all(it["name"] != options.name for it in api.get("vhosts")):
        try:
            api.request("PUT", *_path(options), body=OBJECTS[options.object].body(options))
        except RequestRejected as error:
            raise RequestRejected(f"{error}{_type_choices(options, str(error))}") from None
    print_done(options, "declared", options.object, options.name)
    if options.object == "policy":
        print_warnings([*losses, api.get(*_path(options)).get("minibroker_warning")])


def _policy_losses(api: Api, options: Namespace, method: str) -> list[str]:
    """Return a warning for each loss of messages that declaring or deleting a policy will cause."""
    if options.object != "policy":
        return []
    body = _policy(options) if method == "PUT" else None
    try:
        preview = api.request(method, "policies-preview", options.vhost, options.name, body=body)
    except NotFound:  # RabbitMQ has no preview
        return []
    return [f"queue {it['name']!r} {loss}" for it in preview["queues"] for loss in it["losses"]]


def _tags_of(api: Api, user: str) -> str:
    """Return a user's comma-separated tags, which a PUT would remove, or "" for a new user."""
    return ",".join(tag for it in api.get("users") if it["name"] == user for tag in it["tags"])


def _complete_permissions(api: Api, options: Namespace) -> dict[str, str]:
    """Return all three patterns, because a PUT replaces them together."""
    from ...model.access import changed_patterns  # noqa: PLC0415 -- only this command needs it

    given = _permissions(options)
    try:
        current = api.get(*_path(options))
    except NotFound:
        current = dict.fromkeys(given, "")
    return changed_patterns(given, current)


def _type_choices(options: Namespace, reason: str) -> str:
    """Return the valid values of `--type` if the broker rejected the given one, or else "".

    The parser cannot check the value, because RabbitMQ's plugins add types.
    """
    from ...model import arguments, exchanges  # noqa: PLC0415 -- only needed after an error

    if options.object not in {"queue", "exchange"}:
        return ""
    given = options.type
    known = arguments.KINDS if options.object == "queue" else exchanges.TYPES
    # RabbitMQ's HTTP API has one code for all invalid requests, so only the text names the cause.
    is_wrong = given and given not in known and f"type '{given}'" in reason
    return list_choices(given, known) if is_wrong else ""


def run_delete(api: Api, options: Namespace) -> None:
    """Delete an object."""
    key = [_binding_key(api, options)] if options.object == "binding" else []
    losses = _policy_losses(api, options, "DELETE")
    api.request("DELETE", *_path(options), *key)
    print_done(options, "deleted", options.object, options.name)
    print_warnings(losses)


def _path(options: Namespace) -> tuple[str, ...]:
    vhost = options.vhost
    if options.object == "binding":
        kind = "e" if options.to_exchange else "q"
        return "bindings", vhost, "e", options.source, kind, options.name
    path = OBJECTS[options.object].path
    return (path, vhost, options.name) if path in VHOST_SCOPED else (path, options.name)


def _binding_key(api: Api, options: Namespace) -> str:
    wanted = json_pairs(options.argument)
    for each in api.get(*_path(options)):
        if each["routing_key"] == options.key and (each.get("arguments") or {}) == wanted:
            return str(each["properties_key"])
    raise NotFound(f"there is no such binding with routing key {options.key!r}")


def run_close(api: Api, options: Namespace) -> None:
    """Close the connections that match a full name, a client address or a client-provided name."""
    wanted = options.name
    found = [
        each["name"]
        for each in api.get("connections")
        if wanted
        in {each["name"], each["name"].partition(" -> ")[0], each.get("user_provided_name")}
    ]
    if not found:
        raise NotFound(
            f"there is no connection {printable(wanted)}; list them with `minibroker connections`"
        )
    for name in found:
        api.request("DELETE", "connections", name, headers={"X-Reason": options.reason})
        print_done(options, "closed", "connection", name)
