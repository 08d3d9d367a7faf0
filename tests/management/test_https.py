"""The HTTP ports over TLS: the same API, with the same limits from a client's first byte."""

from __future__ import annotations

import json
import ssl
from urllib.request import Request, urlopen

import pytest

from minibroker.management import http_connections, serve, serve_metrics
from minibroker.server.tls import server_context

from ..support.installed import require_module
from .test_connection_limits import (
    CONNECT,
    HANDSHAKE_TIMEOUT,
    LOGIN,
    SETTINGS,
    UPGRADE,
    Port,
    frame,
    head,
    read_to_end,
    stack,  # noqa: F401 -- a fixture
    status_of,
)

HALF_A_HELLO = b"\x16\3\1\2\0\1"


@pytest.fixture(scope="module")
def contexts(tmp_path_factory):
    authority, path = require_module("trustme").CA(), tmp_path_factory.mktemp("tls") / "server.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(path)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(client)
    return server_context(str(path)), client


@pytest.fixture
def port(broker, stack, contexts):  # noqa: F811 -- a fixture
    return Port(serve(broker, "127.0.0.1", 0, settings=SETTINGS, tls=contexts[0]), stack)


@pytest.fixture
def connect(port, stack, contexts):  # noqa: F811 -- a fixture
    def connect(data):
        client = contexts[1].wrap_socket(
            port.connect(), server_hostname="127.0.0.1", suppress_ragged_eofs=False
        )
        stack.enter_context(client).sendall(data)
        return client

    return connect


def get(url, contexts):
    request = Request(url, headers={"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="})
    with urlopen(request, context=contexts[1], timeout=100) as response:
        return response.read()


def test_both_ports_are_reported_with_rabbitmqs_protocol_names(broker, contexts):
    api = serve(broker, "127.0.0.1", 0, tls=contexts[0])
    metrics = serve_metrics(broker, "127.0.0.1", 0, tls=contexts[0])
    assert api.url.startswith("https://")
    assert b"rabbitmq_queues" in get(f"{metrics.url}/metrics", contexts)
    overview = json.loads(get(f"{api.url}/api/overview", contexts))
    listeners = [(each["protocol"], each["tls"]) for each in overview["listeners"]]
    assert listeners == [("https", True), ("https/prometheus", True)]
    assert [each["protocol"] for each in overview["contexts"]] == ["https"]


@pytest.mark.integration
def test_the_web_ui_is_served_under_a_prefix(broker, contexts):
    api = serve(broker, "127.0.0.1", 0, tls=contexts[0], prefix="/mq")
    assert b"<html" in get(api.url, contexts)


@pytest.mark.integration
def test_large_bodies_pass_in_both_directions_and_end_with_close_notify(connect):
    body = json.dumps({"value": "a" * 900_000}).encode()
    path = "/api/global-parameters/large"
    client = connect(head(f"PUT {path}", f"{LOGIN}Content-Length: {len(body)}\r\n") + body)
    assert status_of(client) == 201
    client.sendall(head(f"GET {path}", f"{LOGIN}Connection: close\r\n"))
    assert b"a" * 900_000 in read_to_end(client)


@pytest.mark.integration
def test_a_client_that_sends_its_whole_body_first_receives_the_rejection(connect):
    request = head("POST /api/definitions", "Content-Length: 9000000\r\n") + bytes(9_000_000)
    assert status_of(connect(request)) == 401


@pytest.mark.integration
def test_close_notify_is_answered(port, connect):
    client = connect(head("GET /api/version"))
    assert status_of(client) == 200
    with client.unwrap():
        port.run_until(lambda: not port.connections.all)


@pytest.mark.integration
def test_mqtt_works_over_a_secure_websocket(connect):
    require_module("websockets")
    client = connect(head("GET /ws", UPGRADE))
    assert status_of(client) == 101
    client.sendall(frame(CONNECT))
    assert client.recv(99) == b"\x82\4\x20\2\0\0"
    listing = connect(head("GET /api/connections?columns=ssl", f"{LOGIN}Connection: close\r\n"))
    assert json.loads(read_to_end(listing).partition(b"\r\n\r\n")[2]) == [{"ssl": True}]


@pytest.mark.integration
def test_plain_http_is_closed_and_logged(port, caplog):
    assert b"HTTP" not in read_to_end(port.connect(head("GET /api/version")))
    assert "TLS handshake failed reason='http request'" in caplog.text


@pytest.mark.integration
@pytest.mark.parametrize("sent", [b"", HALF_A_HELLO])
def test_an_unfinished_handshake_has_the_timeout(port, sent):
    client = port.connect(sent)
    port.run_until(lambda: port.connections.all)
    port.advance(HANDSHAKE_TIMEOUT)
    assert read_to_end(client) == b""


@pytest.mark.integration
def test_unfinished_handshakes_make_room_for_a_request(port, connect, monkeypatch):
    monkeypatch.setattr(http_connections, "max_open_files", lambda: 16)
    monkeypatch.setattr(http_connections, "GRACE_PERIOD", 0)
    stalled = [port.connect(HALF_A_HELLO) for _ in range(20)]
    assert status_of(connect(head("GET /api/overview", LOGIN))) == 200
    assert len(port.connections.all) == 4
    assert read_to_end(stalled[0]) == b""
