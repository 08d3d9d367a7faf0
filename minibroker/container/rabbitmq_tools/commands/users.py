"""The commands for users, their limits and their permissions."""

from __future__ import annotations

import os
import sys
from functools import partial
from getpass import getpass
from typing import Any

from ....common.userfiles import read_password
from ....model.passwords import SALT_SIZE, hash_password
from ....node.container_view import ContainerView
from ...rabbitmqadmin.formats import compact_json
from ..command import Command, Context, Requires, json_argument
from ..errors import DATA_ERROR, NO_USER, SOFTWARE, UNAVAILABLE, Failure

GRANT_HINT = (
    "Done. Don't forget to grant the user permissions to some virtual hosts! See 'rabbitmqctl help "
    "set_permissions' to learn more."
)
USER_LIMITS = ("max-connections", "max-channels")
COLUMNS = {
    "permissions": ("configure", "write", "read"),
    "topic-permissions": ("exchange", "write", "read"),
}


def _password(context: Context, given: str | None) -> str:
    if given is not None:
        return given
    if sys.stdin.isatty():
        return getpass()
    context.out.banner("Password: ")
    if password := read_password(sys.stdin.buffer).strip():
        return ContainerView.current().original(password)
    raise Failure(DATA_ERROR, "Password is not provided via argument or stdin")


def _update(context: Context, name: str, changes: dict[str, Any], missing: int = NO_USER) -> None:
    """Change some fields of a user. The API replaces a user as a whole."""
    context.node.perform("materialize_guest")
    user = context.existing_user(name, missing)
    kept = ("tags",) if "password" in changes else ("tags", "password_hash", "hashing_algorithm")
    context.node.request("PUT", "users", name, body={key: user[key] for key in kept} | changes)


def _add_user(context: Context, name: str, password: str | None = None) -> None:
    context.out.banner(f'Adding user "{name}" ...')
    field = "password_hash" if "pre-hashed-password" in context.options else "password"
    body = {field: _password(context, password), "tags": []}
    if context.node.find("users", name) is not None:
        raise Failure(SOFTWARE, f'User "{name}" already exists')
    context.node.request("PUT", "users", name, body=body)
    if context.out.is_json:
        context.out.result("", {"message": GRANT_HINT, "node": context.node_name, "status": "ok"})
    context.out.banner(GRANT_HINT)


def _delete_user(context: Context, name: str) -> None:
    context.out.banner(f'Deleting user "{name}" ...')
    context.node.perform("materialize_guest")
    context.node.delete("users", name)


def _change_password(context: Context, name: str, password: str | None = None) -> None:
    context.out.banner(f'Changing password for user "{name}" ...')
    _update(context, name, {"password": _password(context, password)})


def _clear_password(context: Context, name: str) -> None:
    context.out.banner(f'Clearing password for user "{name}" ...')
    _update(context, name, {"password": ""}, UNAVAILABLE)


def _authenticate_user(context: Context, name: str, password: str | None = None) -> None:
    context.out.banner(f'Authenticating user "{name}" ...')
    if not context.node.perform("authenticate", user=name, password=_password(context, password)):
        raise Failure(DATA_ERROR, f'failed to authenticate user "{name}": invalid credentials')
    context.out.result("Success")


def _hash_password(context: Context, password: str | None = None) -> None:
    if password is not None:
        context.out.banner(f"Will hash password {password}")
    context.out.result(hash_password(_password(context, password), os.urandom(SALT_SIZE)))


def _set_user_tags(context: Context, name: str, *tags: str) -> None:
    context.out.banner(f'Setting tags for user "{name}" to [{", ".join(tags)}] ...')
    _update(context, name, {"tags": tags})


def _list_users(context: Context) -> None:
    context.out.banner("Listing users ...")
    rows = [{**user, "user": user["name"]} for user in context.node.get("users")]
    context.out.table(("user", "tags"), rows)


# -- Limits


def _set_user_limits(context: Context, name: str, definition: str) -> None:
    context.out.banner(f'Setting user limits to "{definition}" for user "{name}" ...')
    _update(context, name, {"limits": json_argument(definition)})


def _clear_user_limits(context: Context, name: str, limit: str) -> None:
    which = "all limits" if limit == "all" else f'"{limit}" limit'
    context.out.banner(f'Clearing {which} for user "{name}" ...')
    context.existing_user(name)
    for each in USER_LIMITS if limit == "all" else [limit]:
        context.node.delete("user-limits", name, each)


def _list_user_limits(context: Context) -> None:
    name = context.options.get("user", "guest")
    context.out.banner(f'Listing limits for user "{name}" ...')
    limits = context.existing_user(name)["limits"]
    context.out.result(compact_json(limits, sort_keys=True), limits)


# -- Permissions


def _grant(context: Context, kind: str, vhost: str, user: str, values: tuple[str, ...]) -> None:
    body = dict(zip(COLUMNS[kind], values, strict=True))
    context.node.request("PUT", kind, vhost, user, body=body)


def _set_permissions(context: Context, user: str, *patterns: str) -> None:
    context.out.banner(f'Setting permissions for user "{user}" in vhost "{context.vhost}" ...')
    context.existing_user(user)
    _grant(context, "permissions", context.existing_vhost(UNAVAILABLE), user, patterns)


def _set_permissions_globally(context: Context, user: str, *patterns: str) -> None:
    context.out.banner(f'Setting permissions for user "{user}" in all virtual hosts ...')
    context.existing_user(user)
    for vhost in context.node.get("vhosts", columns="name"):
        _grant(context, "permissions", vhost["name"], user, patterns)


def _set_topic_permissions(context: Context, user: str, *values: str) -> None:
    context.out.banner(
        f'Setting topic permissions on "{values[0]}" for user "{user}" in vhost '
        f'"{context.vhost}" ...'
    )
    context.existing_user(user)
    _grant(context, "topic-permissions", context.existing_vhost(UNAVAILABLE), user, values)


def _clear(kind: str, context: Context, user: str, *exchange: str) -> None:
    subject = kind.replace("-", " ") + "".join(f' on "{each}"' for each in exchange)
    context.out.banner(f'Clearing {subject} for user "{user}" in vhost "{context.vhost}" ...')
    context.node.delete(kind, context.vhost, user, *exchange)


def _list_of_vhost(kind: str, context: Context) -> None:
    context.out.banner(f'Listing {kind.replace("-", " ")} for vhost "{context.vhost}" ...')
    rows = context.node.get("vhosts", context.existing_vhost(), kind)
    context.out.table(("user", *COLUMNS[kind]), rows)


def _list_of_user(kind: str, context: Context, user: str) -> None:
    context.out.banner(f'Listing {kind.replace("-", " ")} for user "{user}" ...')
    context.existing_user(user, UNAVAILABLE)
    rows = context.node.get("users", user, kind, sort="vhost")
    context.out.table(("vhost", *COLUMNS[kind]), rows, has_headers=kind == "permissions")


COMMANDS = (
    Command("add_user <user> [<password>] [--pre-hashed-password]", _add_user),
    Command("authenticate_user <user> [<password>]", _authenticate_user),
    Command("change_password <user> [<password>]", _change_password),
    Command("clear_password <user>", _clear_password),
    Command("delete_user <user>", _delete_user),
    Command("hash_password [<password>]", _hash_password, Requires.NOTHING),
    Command("list_users", _list_users),
    Command("set_user_tags <user> [<tag>...]", _set_user_tags),
    Command("set_user_limits <user> <definition>", _set_user_limits),
    Command("clear_user_limits <user> <limit>", _clear_user_limits),
    Command("list_user_limits [--user NAME]", _list_user_limits),
    Command("set_permissions <user> <conf> <write> <read>", _set_permissions),
    Command("set_permissions_globally <user> <conf> <write> <read>", _set_permissions_globally),
    Command("set_topic_permissions <user> <exchange> <write> <read>", _set_topic_permissions),
    Command("clear_permissions <user>", partial(_clear, "permissions")),
    Command("clear_topic_permissions <user> [<exchange>]", partial(_clear, "topic-permissions")),
    Command("list_permissions", partial(_list_of_vhost, "permissions")),
    Command("list_topic_permissions", partial(_list_of_vhost, "topic-permissions")),
    Command("list_user_permissions <user>", partial(_list_of_user, "permissions")),
    Command("list_user_topic_permissions <user>", partial(_list_of_user, "topic-permissions")),
)
