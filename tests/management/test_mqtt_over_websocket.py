"""MQTT over WebSocket, on the port of the web UI and the HTTP API."""

from __future__ import annotations

import socket
from queue import Queue
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest

from minibroker import Broker
from minibroker.management import serve

from ..support.installed import require_module

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

SECONDS = 100
GREETING = """GET /ws HTTP/1.1\r
Host: {host}\r
Connection: Upgrade\r
Upgrade: websocket\r
Sec-WebSocket-Version: 13\r
Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r
{more}\r
"""
SPEAKS_MQTT = "Sec-WebSocket-Protocol: mqtt\r\n"


@pytest.fixture
def place(tmp_path: Path) -> Iterator[tuple[str, int]]:
    """Yield the host and HTTP port of a broker with a data directory."""
    require_module("wsproto")
    with Broker(data=tmp_path) as broker, serve(broker, "127.0.0.1", 0) as hosted:
        yield "127.0.0.1", urlsplit(hosted.url).port or 0


def greeted(place: tuple[str, int], more: str) -> tuple[socket.socket, bytes]:
    """Request a WebSocket upgrade, and return the socket and the response's status line."""
    client = socket.create_connection(place, timeout=SECONDS)
    client.sendall(GREETING.format(host=f"{place[0]}:{place[1]}", more=more).encode())
    answer = b""
    while b"\r\n\r\n" not in answer:
        answer += client.recv(4096)
    return client, answer.partition(b"\r\n")[0]


def connected(place: tuple[str, int], version: int, **headers: str) -> tuple[Any, Queue[Any]]:
    """Connect a Paho client, and return it with a queue of its events.

    The first event is whether the connection was rejected.
    """
    paho = require_module("paho.mqtt.client")
    heard: Queue[Any] = Queue()
    client = paho.Client(
        paho.CallbackAPIVersion.VERSION2, "page", protocol=version, transport="websockets"
    )
    client.ws_set_options("/ws", headers or None)
    client.on_connect = lambda _, __, ___, reason, ____: heard.put(reason.is_failure)
    client.on_disconnect = lambda *_: heard.put("gone")
    client.on_subscribe = lambda *_: heard.put("subscribed")
    client.on_message = lambda _, __, message: heard.put((message.topic, message.payload))
    client.connect_timeout = SECONDS
    client.connect(*place)
    client.loop_start()
    return client, heard


@pytest.mark.parametrize("version", [4, 5])
def test_a_client_receives_its_own_published_message(place: tuple[str, int], version: int) -> None:
    client, heard = connected(place, version)
    assert heard.get(timeout=SECONDS) is False
    client.subscribe("doors/#", 1)
    assert heard.get(timeout=SECONDS) == "subscribed"
    for body in (b"open", b"x" * 300_000):
        client.publish("doors/7", body, 1)
        assert heard.get(timeout=SECONDS) == ("doors/7", body)
    client.disconnect()
    client.loop_stop()


def test_a_client_is_notified_when_the_broker_closes() -> None:
    require_module("wsproto")
    with Broker() as broker:
        hosted = serve(broker, "127.0.0.1", 0)
        client, heard = connected(("127.0.0.1", urlsplit(hosted.url).port or 0), 5)
        assert heard.get(timeout=SECONDS) is False
        assert [each.address.partition(":")[0] for each in broker.vhosts["/"].connections] == [
            "127.0.0.1"
        ]
        hosted.close()
        assert heard.get(timeout=SECONDS) == "gone"
        assert not broker.vhosts["/"].connections
        client.loop_stop()


def test_guest_is_rejected_if_the_host_header_is_not_local(
    place: tuple[str, int],
) -> None:
    names = {"Host": "example.com", "Origin": "http://example.com"}
    client, heard = connected(place, 5, **names)
    assert heard.get(timeout=SECONDS) is True
    client.disconnect()
    client.loop_stop()


@pytest.mark.parametrize(
    ("more", "status"),
    [
        (SPEAKS_MQTT, b"101"),
        (f"{SPEAKS_MQTT}Origin: https://example.com\r\n", b"403"),
        ("Sec-WebSocket-Protocol: amqp\r\n", b"400"),
        ("", b"400"),
    ],
)
def test_other_origins_and_subprotocols_are_rejected(
    place: tuple[str, int], more: str, status: bytes
) -> None:
    client, line = greeted(place, more)
    client.close()
    assert line.split()[1] == status


def test_a_text_message_closes_the_connection(place: tuple[str, int]) -> None:
    client, _ = greeted(place, SPEAKS_MQTT)
    with client:
        client.sendall(b"\x81\x82\0\0\0\0hi")
        assert client.recv(1) == b"\x88"


def test_a_client_receives_the_reason_for_a_forced_close(place: tuple[str, int]) -> None:
    first, heard = connected(place, 5)
    first.on_disconnect = lambda _, __, ___, reason, ____: heard.put(str(reason))
    assert heard.get(timeout=SECONDS) is False
    second, its = connected(place, 5)
    assert its.get(timeout=SECONDS) is False
    assert heard.get(timeout=SECONDS) == "Session taken over"
    for client in (first, second):
        client.disconnect()
        client.loop_stop()
