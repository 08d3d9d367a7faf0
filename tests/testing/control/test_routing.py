"""Routing by method and path, and the list of all routes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.testing.control import HttpError, Target, routes, serve_control
from minibroker.testing.control.routing import Request, Route, Router

if TYPE_CHECKING:
    from .http_client import ControlClient


def echo(about: str, request: Request) -> object:
    return about, request.name, request.fields


TABLE = Router(
    [
        Route("GET", "/queues", echo, "all", ("vhost",)),
        Route("GET", "/queues/{name}", echo, "one"),
        Route("DELETE", "/queues/{name}", echo, "no more"),
        Route("POST", "/", echo, "the beginning"),
    ]
)


def test_names_in_a_path_are_decoded_after_it_was_split() -> None:
    assert TABLE.dispatch("x", "GET", "/queues/a%2Fb%20c", {}) == ("x", "a/b c", {})
    assert TABLE.dispatch("x", "GET", "/queues/", {"vhost": "v"}) == ("x", "", {"vhost": "v"})
    assert TABLE.dispatch("x", "POST", "/", {}) == ("x", "", {})


@pytest.mark.parametrize(
    ("method", "path", "fields", "status", "expected"),
    [
        ("GET", "/queue", {}, 404, "unknown path /queue (did you mean /queues?); GET / lists"),
        ("GET", "/x/y/z", {}, 404, "unknown path /x/y/z; GET / lists"),
        ("GET", "/", {}, 405, "/ does not support GET; use POST"),
        ("POST", "/queues/q", {}, 405, "/queues/q does not support POST; use GET or DELETE"),
        (
            "GET",
            "/queues",
            {"host": "v"},
            400,
            "unknown field 'host' for GET /queues; valid fields: vhost",
        ),
        ("POST", "/", {"a": 1}, 400, "unknown field 'a' for POST /; valid fields: none"),
    ],
)
def test_unknown_path_method_or_field_is_named(
    method: str, path: str, fields: dict[str, object], status: int, expected: str
) -> None:
    with pytest.raises(HttpError) as caught:
        TABLE.dispatch("x", method, path, fields)
    assert caught.value.status == status
    assert expected in str(caught.value)


# -- The route table


def test_index_lists_all_routes(api: ControlClient) -> None:
    response = api.get("/")
    assert response["minibroker"] == "test"
    listed = {(each["method"], each["path"]): each for each in response["routes"]}
    assert listed["GET", "/"] == {
        "method": "GET",
        "path": "/",
        "does": "list all routes",
        "fields": [],
    }
    assert listed["POST", "/clock/advance"]["fields"] == ["by", "heartbeats", "timeout"]
    assert len(listed) == len(response["routes"]) == len(routes().routes)


def test_no_route_is_hidden_by_another_one() -> None:
    table = routes()
    for route in table.routes:
        path = route.path.replace("{name}", "x")
        assert table._find(route.method, path)[0] is route


def test_every_get_without_required_fields_succeeds(api: ControlClient) -> None:
    for route in routes().routes:
        if route.method == "GET" and "{" not in route.path and route.path != "/journey":
            assert api.call("GET", route.path)[0] == 200


def test_control_api_can_listen_on_a_chosen_loopback_address(target: Target) -> None:
    endpoint = serve_control(target, "::1")
    assert endpoint.url.startswith("http://[::1]:")
    endpoint.close()
