"""All routes together."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.testing.control import Target, routes, serve_control

if TYPE_CHECKING:
    from .asking import Caller


def test_what_there_is_is_listed(ask: Caller) -> None:
    said = ask.get("/")
    assert said["minibroker"] == "test"
    listed = {(each["method"], each["path"]): each for each in said["routes"]}
    assert listed["GET", "/"] == {
        "method": "GET",
        "path": "/",
        "does": "what there is",
        "fields": [],
    }
    assert listed["POST", "/clock/advance"]["fields"] == ["by", "heartbeats"]
    assert len(listed) == len(said["routes"]) == len(routes().routes)


def test_no_route_is_hidden_by_another_one() -> None:
    table = routes()
    for route in table.routes:
        path = route.path.replace("{name}", "x")
        assert table._find(route.method, path)[0] is route


def test_every_get_that_needs_nothing_answers(ask: Caller) -> None:
    for route in routes().routes:
        if route.method == "GET" and "{" not in route.path and route.path != "/journey":
            assert ask.call("GET", route.path)[0] == 200


def test_it_can_be_opened_anywhere_on_this_machine(target: Target) -> None:
    endpoint = serve_control(target, "::1")
    assert endpoint.url.startswith("http://[::1]:")
    endpoint.close()
