"""Which path leads where."""

from __future__ import annotations

import pytest

from minibroker.testing.control.request import HttpError, Request
from minibroker.testing.control.routing import Route, Table


def told(about: str, asked: Request) -> object:
    return about, asked.names, asked.fields


TABLE = Table(
    [
        Route("GET", "/queues", told, "all", ("vhost",)),
        Route("GET", "/queues/{name}", told, "one"),
        Route("DELETE", "/queues/{name}", told, "no more"),
        Route("POST", "/", told, "the beginning"),
    ]
)


def test_names_in_a_path_are_decoded_after_it_was_split() -> None:
    assert TABLE.answer("x", "GET", "/queues/a%2Fb%20c", {}) == ("x", {"name": "a/b c"}, {})
    assert TABLE.answer("x", "GET", "/queues/", {"vhost": "v"}) == ("x", {}, {"vhost": "v"})
    assert TABLE.answer("x", "POST", "/", {}) == ("x", {}, {})


@pytest.mark.parametrize(
    ("method", "path", "fields", "status", "said"),
    [
        ("GET", "/queue", {}, 404, "there is no /queue here, did you mean /queues?; GET / lists"),
        ("GET", "/x/y/z", {}, 404, "there is no /x/y/z here; GET / lists"),
        ("GET", "/", {}, 405, "/ takes POST, not GET"),
        ("POST", "/queues/q", {}, 405, "/queues/q takes GET and DELETE, not POST"),
        ("GET", "/queues", {"host": "v"}, 400, "GET /queues has no field 'host'; it has vhost"),
        ("POST", "/", {"a": 1}, 400, "POST / has no field 'a'; it has none"),
    ],
)
def test_what_there_is_not_is_named(
    method: str, path: str, fields: dict[str, object], status: int, said: str
) -> None:
    with pytest.raises(HttpError) as caught:
        TABLE.answer("x", method, path, fields)
    assert caught.value.status == status
    assert said in str(caught.value)
