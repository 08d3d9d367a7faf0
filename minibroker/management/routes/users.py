"""Users, and what they may do in virtual hosts.

While a broker has no user, `guest` may do everything. It is shown as a user, and becomes one when
another one is added here: who added it goes on (decision 45).
"""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

from ...model.passwords import SALT_SIZE, algorithm_of, hash_password
from ..asked import bad_request, not_found
from ..lists import Fields, detailed, listed, paged
from ..resource import Answer, Resource, put

if TYPE_CHECKING:
    from collections.abc import Iterator

    from ...model.access import Permissions, TopicPermissions
    from ...model.users import User
    from ..asked import Asked
    from ..node import Shown

ALL_OF_THEM = ("configure", "write", "read")


def user_fields(shown: Shown) -> Fields[User]:
    """How a user is shown."""
    return {
        "name": lambda user: user.name,
        "password_hash": lambda user: user.password or "",
        "hashing_algorithm": lambda user: (
            f"rabbit_password_hashing_{algorithm_of(user.password) if user.password else 'sha256'}"
        ),
        "tags": lambda user: sorted(user.tags),
        "limits": lambda user: shown.broker.user_limits(user.name),
    }


def _users(asked: Asked) -> object:
    return paged(asked, asked.broker.accounts(), asked.shown.fields(user_fields))


def _without_permissions(asked: Asked) -> object:
    found = [user for user in asked.broker.accounts() if not user.permissions]
    return listed(asked, found, asked.shown.fields(user_fields))


def _find(asked: Asked) -> User:
    for user in asked.broker.accounts():
        if user.name == asked.names["user"]:
            return user
    raise not_found()


def _user(asked: Asked) -> object:
    return detailed(asked, _find(asked), asked.shown.fields(user_fields))


def _put(asked: Asked) -> object:
    name, body, broker = asked.names["user"], asked.body, asked.broker
    if "tags" not in body:
        raise bad_request("tags_not_present")
    broker.keep_guest()
    was_there = name in broker.users.by_name
    password, hashed = asked.text("password", ""), asked.text("password_hash", "")
    limits = broker.user_limits(name) if was_there else {}
    broker.add_user(
        name,
        body["tags"],
        limits.get("max-connections"),
        channels=limits.get("max-channels"),
        password=password or None,
        password_hash=None if password else hashed or None,
    )
    if not password and not hashed:
        broker.change_password(name, None)
    return put(was_there)


def _delete(asked: Asked) -> None:
    _find(asked)
    asked.broker.keep_guest()
    asked.broker.delete_user(asked.names["user"])


def _delete_several(asked: Asked) -> None:
    names = asked.body.get("users")
    if not isinstance(names, list):
        raise bad_request("users: a list of names is wanted")
    asked.broker.keep_guest()
    for name in names:
        if name in asked.broker.users.by_name:
            asked.broker.delete_user(name)


def _hash(asked: Asked) -> object:
    """What would be kept of a password: for files of definitions."""
    return {"ok": hash_password(asked.names["password"], secrets.token_bytes(SALT_SIZE))}


# -- limits


def _limits(asked: Asked) -> object:
    users = [_find(asked)] if "user" in asked.names else asked.broker.accounts()
    limits = [(user.name, asked.broker.user_limits(user.name)) for user in users]
    return [{"user": name, "value": value} for name, value in limits if value]


def _set_limit(asked: Asked, value: int | None) -> None:
    user, name = _find(asked), asked.names["limit"]
    if name not in {"max-connections", "max-channels"}:
        raise bad_request(f"there is no limit {name!r} of a user")
    asked.broker.keep_guest()
    limits = {**asked.broker.user_limits(user.name), name: value}
    asked.broker.add_user(
        user.name, user.tags, limits.get("max-connections"), channels=limits.get("max-channels")
    )


def _put_limit(asked: Asked) -> None:
    value = asked.number("value")
    _set_limit(asked, None if value < 0 else value)


def _delete_limit(asked: Asked) -> None:
    _set_limit(asked, None)


# -- permissions

Permission = tuple[str, str, "Permissions"]
"""User, virtual host, and what it may do there."""
TopicPermission = tuple[str, str, "TopicPermissions"]


def permission_fields(_: Shown) -> Fields[Permission]:
    """How the permissions of a user in a virtual host are shown."""
    return {
        "user": lambda found: found[0],
        "vhost": lambda found: found[1],
        "configure": lambda found: found[2].configure,
        "write": lambda found: found[2].write,
        "read": lambda found: found[2].read,
    }


def topic_fields(_: Shown) -> Fields[TopicPermission]:
    """How what a user may do with a topic exchange is shown."""
    return {
        "user": lambda found: found[0],
        "vhost": lambda found: found[1],
        "exchange": lambda found: found[2].exchange,
        "write": lambda found: found[2].write,
        "read": lambda found: found[2].read,
    }


def _is_meant(asked: Asked, user: str, vhost: str) -> bool:
    names = asked.names
    return names.get("user", user) == user and names.get("vhost", vhost) == vhost


def _permissions_of(asked: Asked) -> Iterator[Permission]:
    for user in asked.broker.accounts():
        for vhost, permissions in user.permissions.items():
            if _is_meant(asked, user.name, vhost):
                yield user.name, vhost, permissions


def _topics_of(asked: Asked) -> Iterator[TopicPermission]:
    for user in asked.broker.accounts():
        for vhost, topics in user.topics.items():
            if _is_meant(asked, user.name, vhost):
                yield from ((user.name, vhost, topic) for topic in topics)


def _ensure_ends(asked: Asked) -> None:
    """Raise Refused for a user or a virtual host in the path that there is not."""
    if "user" in asked.names:
        _find(asked)
    if "vhost" in asked.names and asked.names["vhost"] not in asked.broker.vhosts:
        raise not_found()


def _permissions(asked: Asked) -> object:
    _ensure_ends(asked)
    return listed(asked, list(_permissions_of(asked)), asked.shown.fields(permission_fields))


def _topic_permissions(asked: Asked) -> object:
    _ensure_ends(asked)
    return listed(asked, list(_topics_of(asked)), asked.shown.fields(topic_fields))


def _permission(asked: Asked) -> object:
    for found in _permissions_of(asked):
        return detailed(asked, found, asked.shown.fields(permission_fields))
    raise not_found()


def _topic_permissions_of_one(asked: Asked) -> object:
    found = _topic_permissions(asked)
    if not found:
        raise not_found()
    return found


def _ends(asked: Asked) -> tuple[str, str]:
    """User and virtual host of a permission that is set. Raises Refused."""
    user, vhost = asked.names["user"], asked.names["vhost"]
    asked.broker.keep_guest()
    if user not in asked.broker.users.by_name or vhost not in asked.broker.vhosts:
        raise bad_request("vhost_or_user_not_found")
    return user, vhost


def _put_permission(asked: Asked) -> object:
    asked.ensure_keys(*ALL_OF_THEM)
    name, vhost = _ends(asked)
    user = asked.broker.users.get(name)
    was_there = vhost in user.permissions
    patterns: dict[str, Any] = {verb: asked.text(verb) for verb in ALL_OF_THEM}
    asked.broker.set_permissions(name, vhost, topics=user.topics.get(vhost, ()), **patterns)
    return put(was_there)


def _delete_permission(asked: Asked) -> None:
    _permission(asked)
    asked.broker.keep_guest()
    asked.broker.clear_permissions(asked.names["user"], asked.names["vhost"])


def _put_topic_permission(asked: Asked) -> object:
    asked.ensure_keys("exchange", "write", "read")
    name, vhost = _ends(asked)
    exchange = asked.text("exchange")
    before = asked.broker.users.get(name).topics.get(vhost, ())
    write, read = asked.text("write"), asked.text("read")
    asked.broker.set_topic_permissions(name, vhost, exchange, write=write, read=read)
    return put(any(each.exchange == exchange for each in before))


def _delete_topic_permission(asked: Asked) -> None:
    exchange = asked.names.get("exchange")
    found = [each[2].exchange for each in _topics_of(asked)]
    if not found or (exchange is not None and exchange not in found):
        raise not_found()
    asked.broker.clear_topic_permissions(asked.names["user"], asked.names["vhost"], exchange)


ROUTES: dict[str, dict[str, Answer]] = {
    "/users": {"GET": _users},
    "/users/without-permissions": {"GET": _without_permissions},
    "/users/bulk-delete": {"POST": _delete_several},
    "/users/{user}": {"GET": _user, "PUT": _put, "DELETE": _delete},
    "/users/{user}/permissions": {"GET": _permissions},
    "/users/{user}/topic-permissions": {"GET": _topic_permissions},
    "/auth/hash_password/{password}": {"GET": _hash},
    "/user-limits": {"GET": _limits},
    "/user-limits/{user}": {"GET": _limits},
    "/user-limits/{user}/{limit}": {"PUT": _put_limit, "DELETE": _delete_limit},
    "/permissions": {"GET": _permissions},
    "/vhosts/{vhost}/permissions": {"GET": _permissions},
    "/permissions/{vhost}/{user}": {
        "GET": _permission,
        "PUT": _put_permission,
        "DELETE": _delete_permission,
    },
    "/topic-permissions": {"GET": _topic_permissions},
    "/vhosts/{vhost}/topic-permissions": {"GET": _topic_permissions},
    "/topic-permissions/{vhost}/{user}": {
        "GET": _topic_permissions_of_one,
        "PUT": _put_topic_permission,
        "DELETE": _delete_topic_permission,
    },
    "/topic-permissions/{vhost}/{user}/{exchange}": {"DELETE": _delete_topic_permission},
}
RESOURCES = tuple(Resource(path, methods, "administrator") for path, methods in ROUTES.items())
