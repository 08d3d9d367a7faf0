"""`/api/users` and `/api/user-limits`.

While a broker has no user, `guest` may do everything. It is shown as a user, and becomes a real one
when the API changes users, so that whoever does that as `guest` can go on (decision 45).
"""

from __future__ import annotations

import secrets

from ...model.passwords import SALT_SIZE, hash_password
from ...model.users import User
from ..lists import detailed, listed, paged
from ..refusals import bad_request, not_found
from ..request import ApiRequest, Handler, Resource, put_response
from ..to_json import user_row


def users_of(request: ApiRequest) -> list[User]:
    """The user of the path, or all if it names none. Raises Refused."""
    name = request.names.get("user")
    found = [user for user in request.broker.accounts() if name in {None, user.name}]
    if not found:
        raise not_found()
    return found


def _users(request: ApiRequest) -> object:
    return paged(request, [user_row(request.broker, user) for user in users_of(request)])


def _without_permissions(request: ApiRequest) -> object:
    found = [user for user in users_of(request) if not user.permissions]
    return listed(request, [user_row(request.broker, user) for user in found])


def _user(request: ApiRequest) -> object:
    (user,) = users_of(request)
    return detailed(request, user_row(request.broker, user))


def _put(request: ApiRequest) -> object:
    name, body, broker = request.names["user"], request.body, request.broker
    if "tags" not in body.fields:
        raise bad_request("tags_not_present")
    broker.keep_guest()
    was_there = name in broker.users.by_name
    password, hashed = body.text("password", ""), body.text("password_hash", "")
    limits = broker.user_limits(name) if was_there else {}
    broker.add_user(
        name,
        body.fields["tags"],
        limits.get("max-connections"),
        channels=limits.get("max-channels"),
        password=password or None,
        password_hash=None if password else hashed or None,
    )
    if not password and not hashed:
        broker.change_password(name, None)
    return put_response(was_there)


def _delete(request: ApiRequest) -> None:
    (user,) = users_of(request)
    request.broker.keep_guest()
    request.broker.delete_user(user.name)


def _delete_several(request: ApiRequest) -> None:
    names = request.body.fields.get("users")
    if not isinstance(names, list):
        raise bad_request("users: a list of names is wanted")
    request.broker.keep_guest()
    for name in names:
        if name in request.broker.users.by_name:
            request.broker.delete_user(name)


def _hash(request: ApiRequest) -> object:
    """What would be kept of a password: for files of definitions."""
    return {"ok": hash_password(request.names["password"], secrets.token_bytes(SALT_SIZE))}


def _limits(request: ApiRequest) -> object:
    limits = {user.name: request.broker.user_limits(user.name) for user in users_of(request)}
    return [{"user": name, "value": value} for name, value in limits.items() if value]


def _put_limit(request: ApiRequest) -> None:
    _set_limit(request, request.body.number("value"))


def _set_limit(request: ApiRequest, value: int = -1) -> None:
    """A negative value is no limit."""
    (user,), name, broker = users_of(request), request.names["limit"], request.broker
    if name not in {"max-connections", "max-channels"}:
        raise bad_request(f"there is no limit {name!r} of a user")
    broker.keep_guest()
    limits = {**broker.user_limits(user.name), name: None if value < 0 else value}
    connections, channels = limits.get("max-connections"), limits.get("max-channels")
    broker.add_user(user.name, user.tags, connections, channels=channels)


ROUTES: dict[str, dict[str, Handler]] = {
    "/users": {"GET": _users},
    "/users/without-permissions": {"GET": _without_permissions},
    "/users/bulk-delete": {"POST": _delete_several},
    "/users/{user}": {"GET": _user, "PUT": _put, "DELETE": _delete},
    "/auth/hash_password/{password}": {"GET": _hash},
    "/user-limits": {"GET": _limits},
    "/user-limits/{user}": {"GET": _limits},
    "/user-limits/{user}/{limit}": {"PUT": _put_limit, "DELETE": _set_limit},
}
RESOURCES = [Resource(path, methods, "administrator") for path, methods in ROUTES.items()]
