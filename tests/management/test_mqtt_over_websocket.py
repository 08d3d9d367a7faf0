"""MQTT over WebSocket, on the port of the web UI and the HTTP API, and on a port of its own."""

from __future__ import annotations

import socket
from http.client import HTTPResponse
from queue import Queue
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest

from minibroker import Broker
from minibroker.management import serve, serve_web_mqtt

from ..support.installed import require_module
from ..support.paho_loop import stop_loop
from ..support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

UPGRADE_REQUEST = """GET /ws HTTP/1.1\r
Host: {host}\r
Connection: Upgrade\r
Upgrade: websocket\r
Sec-WebSocket-Version: 13\r
Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r
{more}\r
"""
MQTT_SUBPROTOCOL = "Sec-WebSocket-Protocol: mqtt\r\n"


@pytest.fixture
def address(tmp_path: Path) -> Iterator[tuple[str, int]]:
    """Yield the host and HTTP port of a broker with a data directory."""
    require_module("websockets")
    with Broker(data=tmp_path) as broker, serve(broker, "127.0.0.1", 0) as hosted:
        yield "127.0.0.1", urlsplit(hosted.url).port or 0


def request_upgrade(address: tuple[str, int], more: str) -> tuple[socket.socket, bytes]:
    """Request a WebSocket upgrade, and return the socket and the response's status line."""
    client = socket.create_connection(address, timeout=TIMEOUT)
    client.sendall(UPGRADE_REQUEST.format(host=f"{address[0]}:{address[1]}", more=more).encode())
    answer = b""
    while b"\r\n\r\n" not in answer:
        answer += client.recv(4096)
    return client, answer.partition(b"\r\n")[0]


def connect_paho(address: tuple[str, int], version: int, **headers: str) -> tuple[Any, Queue[Any]]:
    """Connect a Paho client, and return it with a queue of its events.

    The first event is whether the connection was rejected.
    """
    paho = require_module("paho.mqtt.client")
    events: Queue[Any] = Queue()
    client = paho.Client(
        paho.CallbackAPIVersion.VERSION2, "page", protocol=version, transport="websockets"
    )
    client.ws_set_options("/ws", headers or None)
    client.on_connect = lambda _, __, ___, reason, ____: events.put(reason.is_failure)
    client.on_disconnect = lambda *_: events.put("gone")
    client.on_subscribe = lambda *_: events.put("subscribed")
    client.on_message = lambda _, __, message: events.put((message.topic, message.payload))
    client.connect_timeout = TIMEOUT
    client.connect(*address)
    client.loop_start()
    return client, events


@pytest.mark.integration
@pytest.mark.parametrize("version", [4, 5])
def test_a_client_receives_its_own_published_message(
    address: tuple[str, int], version: int
) -> None:
    client, events = connect_paho(address, version)
    assert events.get(timeout=TIMEOUT) is False
    client.subscribe("doors/#", 1)
    assert events.get(timeout=TIMEOUT) == "subscribed"
    for body in (b"open", b"x" * 300_000):
        client.publish("doors/7", body, 1)
        assert events.get(timeout=TIMEOUT) == ("doors/7", body)
    client.disconnect()
    stop_loop(client)


@pytest.mark.integration
def test_a_client_is_notified_when_the_broker_closes() -> None:
    require_module("websockets")
    with Broker() as broker:
        hosted = serve(broker, "127.0.0.1", 0)
        client, events = connect_paho(("127.0.0.1", urlsplit(hosted.url).port or 0), 5)
        assert events.get(timeout=TIMEOUT) is False
        assert [each._address.partition(":")[0] for each in broker.vhosts["/"].connections] == [
            "127.0.0.1"
        ]
        hosted.close()
        assert events.get(timeout=TIMEOUT) == "gone"
        assert not broker.vhosts["/"].connections
        stop_loop(client)


@pytest.mark.integration
def test_guest_is_rejected_if_the_host_header_is_not_local(
    address: tuple[str, int],
) -> None:
    names = {"Host": "example.com", "Origin": "http://example.com"}
    client, events = connect_paho(address, 5, **names)
    assert events.get(timeout=TIMEOUT) is True
    client.disconnect()
    stop_loop(client)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("more", "status"),
    [
        (MQTT_SUBPROTOCOL, b"101"),
        (f"{MQTT_SUBPROTOCOL}Origin: https://example.com\r\n", b"403"),
        ("Sec-WebSocket-Protocol: amqp\r\n", b"400"),
        ("", b"400"),
    ],
)
def test_other_origins_and_subprotocols_are_rejected(
    address: tuple[str, int], more: str, status: bytes
) -> None:
    client, line = request_upgrade(address, more)
    client.close()
    assert line.split()[1] == status


@pytest.mark.integration
def test_a_text_message_closes_the_connection(address: tuple[str, int]) -> None:
    client, _ = request_upgrade(address, MQTT_SUBPROTOCOL)
    with client:
        client.sendall(b"\x81\x82\0\0\0\0hi")
        assert client.recv(1) == b"\x88"


@pytest.mark.integration
def test_a_client_receives_the_reason_for_a_forced_close(address: tuple[str, int]) -> None:
    first, events = connect_paho(address, 5)
    first.on_disconnect = lambda _, __, ___, reason, ____: events.put(str(reason))
    assert events.get(timeout=TIMEOUT) is False
    second, its = connect_paho(address, 5)
    assert its.get(timeout=TIMEOUT) is False
    assert events.get(timeout=TIMEOUT) == "Session taken over"
    for client in (first, second):
        client.disconnect()
        stop_loop(client)


@pytest.mark.integration
@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("origin", "is_local"),
    [
        ("http://localhost:3000", True),
        ("http://[::1]:3000", True),
        ("https://example.com", False),
        ("http://192.0.2.1", False),
        ("null", False),
    ],
)
def test_its_own_port_accepts_any_origin_but_guest_only_from_a_local_page(origin, is_local):
    require_module("websockets")
    with Broker() as broker:
        own = "127.0.0.1", urlsplit(serve_web_mqtt(broker, "127.0.0.1", 0).url).port
        for is_accepted in (is_local, True):
            client, events = connect_paho(own, 4, Origin=origin)
            assert events.get(timeout=TIMEOUT) is not is_accepted
            client.disconnect()
            stop_loop(client)
            broker.users.loopback = frozenset()


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("start", "options", "wrong", "right"),
    [
        (serve, {}, "/mqtt", "/ws"),
        (serve, {"prefix": "/rabbit"}, "/ws", "/rabbit/ws"),
        (serve, {"prefix": "/rabbit"}, "/rabbit/mqtt", "/rabbit/ws"),
        (serve_web_mqtt, {}, "/", "/ws"),
        (serve_web_mqtt, {"path": "/mqtt"}, "/ws", "/mqtt"),
    ],
)
def test_a_wrong_path_is_answered_with_the_right_one(start, options, wrong, right, caplog):
    require_module("websockets")
    request = UPGRADE_REQUEST.format(host="localhost", more=MQTT_SUBPROTOCOL).replace("/ws", wrong)
    with Broker() as broker:
        own = "127.0.0.1", urlsplit(start(broker, "127.0.0.1", 0, **options).url).port
        with socket.create_connection(own, TIMEOUT) as client, HTTPResponse(client) as response:
            client.sendall(request.encode())
            response.begin()
            assert response.status == 404
            assert f"the path {right}" in response.read().decode()
    assert f"the path {right}" in caplog.text
