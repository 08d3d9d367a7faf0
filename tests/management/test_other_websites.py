"""Other websites and a server that admits `guest` from any address, as RabbitMQ's image does."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest
from starlette.requests import HTTPConnection

from minibroker import Broker, management
from minibroker.management.login import bars_guest
from minibroker.node import container_view
from minibroker.node.options import collect
from minibroker.node.startup import prepare
from minibroker.server.protocols import WEB_MQTT, WEB_STOMP
from minibroker.testcontainers import RabbitMqContainer

from ..support.installed import require_module
from ..support.waiting import TIMEOUT
from .api_client import ApiClient

CONF = """loopback_users.guest = false
management.cors.allow_origins.1 = https://example.org
"""
ALIAS = "mq.example.com"
PAGES = [
    ("https://example.com", "localhost", False),
    ("http://192.0.2.1", "localhost", False),
    ("null", "localhost", False),
    ("http://example.com:15674", "example.com:15674", False),  # DNS rebinding
    ("http://localhost:3000", "127.0.0.1", True),
    ("http://shop:3000", "shop:15674", True),
    ("https://example.org", "localhost", True),
    (f"http://{ALIAS}", ALIAS, True),  # the container's name
    (None, "example.com", True),
]


@pytest.fixture
def served(tmp_path, monkeypatch):
    """Yield a broker that is set up as by `serve`, and its settings."""
    require_module("websockets")
    (tmp_path / "rabbitmq.conf").write_text(CONF)
    (tmp_path / "view").write_text(json.dumps({"host_names": [ALIAS]}))
    monkeypatch.setenv(container_view.VARIABLE, str(tmp_path / "view"))
    config = collect({"config": str(tmp_path)}, {})
    with Broker() as broker:
        prepare(broker, config)
        broker.add_user("ann", ["administrator"], password="own")
        broker.add_user("guest", ["administrator"], password="guest")
        for name in ("ann", "guest"):
            broker.set_permissions(name)
        yield broker, config.settings


def logs_in(url, protocol, origin, host, name="", password=""):
    websocket = require_module("websocket")
    options = {"origin": origin, "suppress_origin": not origin, "host": host}
    options |= {"subprotocols": [protocol], "http_no_proxy": ["*"]}
    try:
        client = websocket.create_connection(url, TIMEOUT, **options)
    except websocket.WebSocketBadStatusException:
        return False
    with ExitStack() as stack:
        stack.callback(client.shutdown)
        if protocol == "mqtt":
            fields = ["c", name, password] if name else ["c"]
            body = b"\0\4MQTT\4%c\0\0" % (0xC2 if name else 2)
            body += b"".join(b"\0%c%b" % (len(each), each.encode()) for each in fields)
            client.send_binary(b"\x10%c%b" % (len(body), body))
            return client.recv() == b"\x20\2\0\0"
        client.send("CONNECT\n" + (name and f"login:{name}\npasscode:{password}\n") + "\n\0")
        return client.recv().startswith("CONNECTED")


@pytest.mark.parametrize("protocol", ["mqtt", "v12.stomp"])
def test_only_another_websites_page_cannot_use_the_default_login(served, protocol):
    broker, settings = served
    url = serve_websocket(broker, protocol, settings)
    for origin, host, is_admitted in PAGES:
        for login in ((), ("guest", "guest")):
            assert logs_in(url, protocol, origin, host, *login) == is_admitted, (origin, login)
        assert logs_in(url, protocol, origin, host, "ann", "own"), origin
    broker.change_password("guest", "own")
    assert logs_in(url, protocol, "https://example.com", "localhost", "guest", "own")
    assert not logs_in(url, protocol, "https://example.com", "localhost")


def serve_websocket(broker, protocol, settings):
    kind = WEB_MQTT if protocol == "mqtt" else WEB_STOMP
    hosted = management.serve_websocket(broker, kind, ("127.0.0.1", 0), "/ws", settings, None)
    return f"ws{hosted.url[4:]}/ws"


@pytest.mark.parametrize(
    ("host", "is_admitted"),
    [("example.com", False), ("mq", True), (ALIAS, True), ("example.org", True)],
)
def test_the_http_port_rejects_guest_under_a_foreign_name(served, host, is_admitted):
    broker, settings = served
    url = management.serve(broker, "127.0.0.1", 0, settings=settings).url
    answer = ApiClient(url)("GET", "/overview", host=host)
    assert answer.status == (200 if is_admitted else 401)
    assert is_admitted or "--cors-origins" in answer.reason
    form = ApiClient(url, None)("POST", "/login", "username=guest&password=guest", host=host)
    assert form.status == answer.status
    assert logs_in(f"ws{url[4:]}/ws", "mqtt", f"https://{host}", host) == is_admitted
    assert ApiClient(url, "ann", "own")("GET", "/overview", host=host).status == 200


@pytest.mark.parametrize(
    ("kind", "origin", "is_barred"),
    [
        ("http", None, False),
        ("http", "http://example.org:15672", False),
        ("websocket", None, False),
        ("websocket", "http://example.org:3000", False),
        ("websocket", "https://example.com", True),
    ],
)
def test_a_remote_client_may_use_any_name_for_the_broker(served, kind, origin, is_barred):
    headers = [(b"host", b"example.org:15672"), *([(b"origin", origin.encode())] if origin else [])]
    request = HTTPConnection({"type": kind, "client": ("192.0.2.1", 1), "headers": headers})
    assert bars_guest(request, served[0].users, ()) == is_barred


@pytest.mark.integration
@pytest.mark.full
def test_the_testcontainers_class_has_the_guard():
    container = RabbitMqContainer(env={"RABBITMQ_ENABLED_PLUGINS": "rabbitmq_web_stomp"})
    with container.with_copy_into_container(CONF.encode(), "/etc/rabbitmq/rabbitmq.conf"):
        url = f"ws://127.0.0.1:{container.get_exposed_port(15674)}/ws"
        for origin, host, is_admitted in (PAGES[0], PAGES[4]):
            assert logs_in(url, "v12.stomp", origin, host) == is_admitted
