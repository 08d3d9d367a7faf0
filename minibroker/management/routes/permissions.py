"""`/api/permissions` and `/api/topic-permissions`: what users may do in virtual hosts."""

from __future__ import annotations

from collections.abc import Callable

from ...model.users import User
from ..lists import detailed, listed
from ..refusals import bad_request, not_found
from ..request import ApiRequest, Handler, Resource, put_response
from ..to_json import VERBS, Row, permission_rows, topic_permission_rows
from .user_accounts import users_of


def _rows(request: ApiRequest, rows_of: Callable[[list[User]], list[Row]]) -> list[Row]:
    """Those of the user and the virtual host of the path, as far as it names them."""
    rows = rows_of(users_of(request))
    if "vhost" not in request.names:
        return rows
    vhost = request.vhost().name
    return [row for row in rows if row["vhost"] == vhost]


def _user_to_change(request: ApiRequest) -> User:
    request.broker.keep_guest()
    user = request.broker.users.by_name.get(request.names["user"])
    if user is None or request.names["vhost"] not in request.broker.vhosts:
        raise bad_request("vhost_or_user_not_found")
    return user


def _permissions(request: ApiRequest) -> object:
    return listed(request, _rows(request, permission_rows))


def _permission(request: ApiRequest) -> object:
    rows = _rows(request, permission_rows)
    if not rows:
        raise not_found()
    return detailed(request, rows[0])


def _put(request: ApiRequest) -> object:
    request.body.ensure_keys(*VERBS)
    user, vhost = _user_to_change(request), request.names["vhost"]
    was_there = vhost in user.permissions
    patterns = {verb: request.body.text(verb) for verb in VERBS}
    request.broker.set_permissions(user.name, vhost, topics=user.topics.get(vhost, ()), **patterns)
    return put_response(was_there)


def _delete(request: ApiRequest) -> None:
    _permission(request)  # 404 without one
    request.broker.keep_guest()
    request.broker.clear_permissions(request.names["user"], request.names["vhost"])


def _topics(request: ApiRequest) -> object:
    return listed(request, _rows(request, topic_permission_rows))


def _topics_of_one(request: ApiRequest) -> object:
    if rows := _topics(request):
        return rows
    raise not_found()


def _put_topic(request: ApiRequest) -> object:
    request.body.ensure_keys("exchange", "write", "read")
    user, vhost = _user_to_change(request), request.names["vhost"]
    exchange, write, read = (request.body.text(name) for name in ("exchange", "write", "read"))
    was_there = any(each.exchange == exchange for each in user.topics.get(vhost, ()))
    request.broker.set_topic_permissions(user.name, vhost, exchange, write=write, read=read)
    return put_response(was_there)


def _delete_topics(request: ApiRequest) -> None:
    exchange = request.names.get("exchange")
    if not any(
        exchange in {None, row["exchange"]} for row in _rows(request, topic_permission_rows)
    ):
        raise not_found()
    request.broker.clear_topic_permissions(request.names["user"], request.names["vhost"], exchange)


ROUTES: dict[str, dict[str, Handler]] = {
    "/permissions": {"GET": _permissions},
    "/users/{user}/permissions": {"GET": _permissions},
    "/vhosts/{vhost}/permissions": {"GET": _permissions},
    "/permissions/{vhost}/{user}": {"GET": _permission, "PUT": _put, "DELETE": _delete},
    "/topic-permissions": {"GET": _topics},
    "/users/{user}/topic-permissions": {"GET": _topics},
    "/vhosts/{vhost}/topic-permissions": {"GET": _topics},
    "/topic-permissions/{vhost}/{user}": {
        "GET": _topics_of_one,
        "PUT": _put_topic,
        "DELETE": _delete_topics,
    },
    "/topic-permissions/{vhost}/{user}/{exchange}": {"DELETE": _delete_topics},
}
RESOURCES = [Resource(path, methods, "administrator") for path, methods in ROUTES.items()]
