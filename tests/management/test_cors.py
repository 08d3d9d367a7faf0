"""The `cors_origins` and `cors_max_age` settings."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection

import pytest

from minibroker.management.application import make
from minibroker.management.node import Node
from minibroker.server import ServerSettings

from .api_client import ApiClient

PAGE = "http://localhost:4200"


@pytest.fixture
def api_with(broker, hosted):
    def start(**settings):
        delegator, server = hosted
        node = Node(broker, ServerSettings(**settings))
        delegator.current = make(node, (), lambda *_: {}, lambda: False)
        return ApiClient(server.url)

    return start


def cors_headers(answer):
    names = "allow-origin", "allow-credentials", "allow-methods", "allow-headers", "max-age"
    return [answer.headers.get(f"access-control-{name}") for name in names]


@pytest.mark.parametrize(("allowed", "max_age"), [(PAGE, 60), ("*", None)])
def test_an_allowed_origin_passes_the_preflight_and_still_needs_a_login(api_with, allowed, max_age):
    api = api_with(cors_origins=(allowed,), cors_max_age=max_age)
    anonymous = ApiClient(api.url, None)
    answer = anonymous("OPTIONS", "/overview", origin=PAGE, access_control_request_headers="x-a")
    assert answer.status == 200
    preflight = "GET, HEAD, OPTIONS", "x-a", max_age and str(max_age)
    assert cors_headers(answer) == [PAGE, "true", *preflight]
    for client, status in (api, 200), (anonymous, 401):
        answer = client("GET", "/overview", origin=PAGE)
        assert (answer.status, cors_headers(answer)) == (status, [PAGE, "true", None, None, None])
        assert "origin" in answer.headers["vary"]


@pytest.mark.parametrize(
    ("allowed", "origin"), [((), PAGE), ((PAGE,), "http://localhost:4201"), (("*",), "null")]
)
def test_other_origins_are_rejected(api_with, allowed, origin):
    api = api_with(cors_origins=allowed)
    for method in "OPTIONS", "PUT":
        answer = api(method, "/vhosts/v", origin=origin)
        assert (answer.status, cors_headers(answer)) == (403, [None] * 5)


def test_the_setting_does_not_cover_test_controls_events_or_the_websocket(api_with):
    api = api_with(cors_origins=("*",))
    assert api("POST", "/test/clock").status == 200
    assert api("POST", "/test/clock", origin=PAGE).status == 403
    assert api("GET", "/live", origin=PAGE).status == 403
    upgrade = {
        "connection": "Upgrade", "upgrade": "websocket", "sec-websocket-version": "13",
        "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==", "sec-websocket-protocol": "mqtt",
    }  # fmt: skip
    with closing(HTTPConnection(api.url.removeprefix("http://"))) as connection:
        connection.request("GET", "/ws", headers=upgrade | {"origin": PAGE})
        assert connection.getresponse().status == 403
