"""Limits on an HTTP client's time, bytes and connections, especially before it logs in."""

from __future__ import annotations

import asyncio
import logging
import socket
import struct
from contextlib import ExitStack, suppress
from http.client import HTTPResponse
from urllib.parse import urlsplit

import pytest
from starlette.responses import Response

from minibroker.common.descriptors import TooManyFiles
from minibroker.common.real_time import monotonic
from minibroker.management import (
    HostedApp,
    app,
    http_connections,
    request_body,
    serve,
    serve_metrics,
)
from minibroker.server.mqtt import MQTTConnection
from minibroker.server.settings import ServerSettings
from minibroker.wire import mqtt

from ..support.installed import require_module

HANDSHAKE_TIMEOUT = 1000
"""The handshake timeout. Only `Port.advance` makes it expire."""
SETTINGS = ServerSettings(handshake_timeout=HANDSHAKE_TIMEOUT)
LOGIN = "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n"
UPGRADE = (
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt\r\n"
)
CONNECT = mqtt.packet(mqtt.CONNECT, b"\0\4MQTT\4\2\0\0\0\1c")
PINGREQ = b"\xc0\0"


def head(line, more=""):
    return f"{line} HTTP/1.1\r\nHost: localhost\r\n{more}\r\n".encode()


def frame(data, size=None):
    """Return a binary WebSocket frame, or the start of one with `size` bytes."""
    size = size or len(data)
    length = bytes([0x80 | size]) if size < 126 else struct.pack(">BQ", 0xFF, size)
    return b"\x82" + length + b"\0\0\0\0" + data


def status_of(client):
    with HTTPResponse(client) as response:
        response.begin()
        response.read()
        return response.status


def read_to_end(client):
    data = bytearray()
    with suppress(ConnectionError):
        while part := client.recv(1 << 16):
            data += part
    return data


class Port:
    """A running HTTP port whose event loop's clock can be advanced."""

    def __init__(self, hosted, stack):
        self._hosted, self._stack, self._ahead = stack.enter_context(hosted), stack, 0
        with self.connect(head("GET /nothing", "Connection: close\r\n")) as client:
            read_to_end(client)
        self.connections = hosted._server.connections
        self.connections.loop.time = lambda: monotonic() + self._ahead
        self.run_until(lambda: not self.connections.counted)

    def connect(self, data=b""):
        address = "127.0.0.1", urlsplit(self._hosted.url).port
        client = self._stack.enter_context(socket.create_connection(address, 100))
        client.sendall(data)
        return client

    def websocket(self):
        require_module("websockets")
        client = self.connect(head("GET /ws", UPGRADE))
        assert status_of(client) == 101
        return client

    def run_until(self, condition):
        async def wait():
            while not condition():
                await asyncio.sleep(0)

        asyncio.run_coroutine_threadsafe(wait(), self.connections.loop).result(100)

    def advance(self, seconds):
        self._ahead += seconds
        self.run_until(lambda: True)

    def advance_until_closed(self, seconds):
        def is_empty():
            self._ahead += seconds
            return not self.connections.all

        self.run_until(is_empty)


@pytest.fixture
def stack(caplog):
    with ExitStack() as stack:
        yield stack
    assert not [it for it in caplog.get_records("call") if it.levelno >= logging.ERROR]


@pytest.fixture
def port(broker, stack):
    return Port(serve(broker, "127.0.0.1", 0, settings=SETTINGS), stack)


@pytest.fixture
def flood(broker, stack):
    """Return a port whose responses are larger than the kernel's socket buffers."""
    large = Response(bytes(32 << 20))
    return Port(HostedApp(lambda: large, broker._model.on_error, settings=SETTINGS), stack)


# -- Time


@pytest.mark.integration
@pytest.mark.parametrize("start", [serve, serve_metrics])
@pytest.mark.parametrize("sent", [b"", b"GET / HTTP/1.1\r\nHo"])
def test_a_connection_without_a_request_is_closed(broker, stack, start, sent):
    port = Port(start(broker, "127.0.0.1", 0, settings=SETTINGS), stack)
    client = port.connect(sent)
    port.run_until(lambda: port.connections.all)
    port.advance(HANDSHAKE_TIMEOUT)
    assert read_to_end(client) == b""


@pytest.mark.integration
def test_each_request_head_has_the_timeout(port):
    client = port.connect(head("GET /api/version") + b"GET /")
    assert status_of(client) == 200
    client.sendall(b"a")
    port.advance_until_closed(HANDSHAKE_TIMEOUT)
    assert read_to_end(client) == b""


@pytest.mark.integration
@pytest.mark.parametrize(("path", "more"), [("login", ""), ("definitions", LOGIN)])
def test_a_body_that_stops_is_a_timeout(port, path, more):
    more += "Content-Length: 9\r\nExpect: 100-continue\r\n"
    client = port.connect(head(f"POST /api/{path}", more))
    assert client.recv(99).startswith(b"HTTP/1.1 100")
    port.advance(request_body.IDLE_TIMEOUT)
    assert status_of(client) == 408


@pytest.mark.integration
def test_a_slow_handler_is_not_a_timeout(broker, port):
    with broker._model.lock:
        client = port.connect(head("GET /api/overview", LOGIN))
        port.run_until(lambda: any(each._running for each in port.connections.all))
        port.advance(5 * HANDSHAKE_TIMEOUT)
    assert status_of(client) == 200


@pytest.mark.integration
def test_a_client_that_does_not_read_its_response_is_closed(flood):
    client = flood.connect(head("GET /"))
    client.recv(1)
    flood.advance_until_closed(HANDSHAKE_TIMEOUT)
    assert len(read_to_end(client)) < 32 << 20


@pytest.mark.integration
def test_only_a_few_unread_responses_are_buffered(flood, monkeypatch):
    monkeypatch.setattr(http_connections, "MAX_SLOW_READERS", 1)
    first = flood.connect(head("GET /"))
    first.recv(1)
    assert status_of(flood.connect(head("GET /"))) == 200
    assert len(read_to_end(first)) < 32 << 20


# -- Bytes


@pytest.mark.integration
@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("POST /api/definitions", 401),
        ("GET /api/live?path=overview", 401),
        ("POST /api/login", 400),
        ("GET /api/version", 200),
        ("OPTIONS /api/definitions", 200),
        ("GET /", 200),
        ("POST /nothing", 404),
    ],
)
def test_no_large_body_is_read_without_a_login(port, line, status):
    assert status_of(port.connect(head(line, "Content-Length: 19000000\r\n"))) == status


@pytest.mark.integration
def test_a_client_that_sends_its_whole_body_first_receives_the_rejection(port):
    request = head("POST /api/definitions", "Content-Length: 19000000\r\n") + bytes(19_000_000)
    assert status_of(port.connect(request)) == 401


def test_a_mounted_application_reads_no_body_before_the_login(broker):
    sent = []

    async def receive():
        raise AssertionError("the body was read")

    async def send(message):
        sent.append(message)

    headers = [(b"transfer-encoding", b"chunked")]
    scope = {"type": "http", "method": "POST", "path": "/api/definitions", "headers": headers}
    asyncio.run(app(broker)(scope, receive, send))
    assert sent[0]["status"] == 401


def test_a_chunked_body_is_limited(port):
    chunk = b"8000\r\n" + bytes(0x8000) + b"\r\n"
    client = port.connect(head("POST /api/login", "Transfer-Encoding: chunked\r\n") + chunk)
    assert status_of(client) == 400


@pytest.mark.integration
def test_large_bodies_wait_for_each_other(port):
    size = request_body.LARGE_BODY + 1
    request = head(
        "POST /api/definitions", f"{LOGIN}Content-Length: {size}\r\nExpect: 100-continue\r\n"
    )
    holders = [port.connect(request) for _ in range(request_body.MAX_LARGE_BODIES)]
    for each in holders:
        assert each.recv(99).startswith(b"HTTP/1.1 100")
    waiting = port.connect(request)
    small = head("POST /api/definitions", f"{LOGIN}Content-Length: 2\r\n") + b"{}"
    assert status_of(port.connect(small)) == 204
    waiting.setblocking(False)
    with pytest.raises(BlockingIOError):
        waiting.recv(1)
    waiting.settimeout(100)
    holders[0].close()
    waiting.sendall(b"{}".ljust(size))
    assert status_of(waiting) == 204


@pytest.mark.integration
def test_a_request_head_is_limited(port):
    assert status_of(port.connect(head("GET /", f"Cookie: {'a' * 60_000}\r\n"))) == 200
    assert status_of(port.connect(head("GET /", f"Cookie: {'a' * 200_000}\r\n"))) == 400


@pytest.mark.integration
def test_pipelined_requests_are_answered(port):
    request = head("POST /api/login", "Content-Length: 3\r\n") + b"a=b"
    last = head("GET /api/version", "Connection: close\r\n")
    client = port.connect(request * 400 + last)
    assert read_to_end(client).count(b"HTTP/1.1 401") == 400


@pytest.mark.integration
@pytest.mark.parametrize(
    "line", ["POST /api/login", "GET /api/version", "GET /api/live?path=whoami"]
)
def test_an_invalid_chunk_logs_no_traceback(port, line):
    read_to_end(port.connect(head(line, f"{LOGIN}Transfer-Encoding: chunked\r\n") + b"x\r\n"))
    port.run_until(lambda: not any(each._running for each in port.connections.counted))


# -- Connections


@pytest.mark.integration
def test_silent_connections_make_room_for_a_request(port, monkeypatch):
    monkeypatch.setattr(http_connections, "max_open_files", lambda: 16)
    monkeypatch.setattr(http_connections, "GRACE_PERIOD", 0)
    stream = port.connect(head("GET /api/live?path=whoami", LOGIN))
    stream.recv(1)
    silent = [port.connect() for _ in range(20)]
    assert status_of(port.connect(head("GET /api/overview", LOGIN))) == 200
    assert len(port.connections.all) == 4
    assert read_to_end(silent[0]) == b""
    assert any(each._logged_in for each in port.connections.all)


@pytest.mark.integration
def test_only_one_connection_uses_the_reserved_descriptors(port, monkeypatch):
    def none_left(_):
        raise TooManyFiles

    monkeypatch.setattr(http_connections, "ensure_spare_descriptors", none_left)
    monkeypatch.setattr(http_connections, "GRACE_PERIOD", 0)
    silent = port.connect()
    assert status_of(port.connect(head("GET /api/version"))) == 200
    assert read_to_end(silent) == b""


@pytest.mark.integration
def test_the_port_works_in_an_application_that_uses_uvloop(broker, stack, monkeypatch):
    monkeypatch.setattr(asyncio, "new_event_loop", pytest.importorskip("uvloop").new_event_loop)
    port = Port(serve(broker, "127.0.0.1", 0, settings=SETTINGS), stack)
    request = head("POST /api/definitions", f"{LOGIN}Content-Length: 999999\r\n")
    assert status_of(port.connect(request + b"{}".ljust(999_999))) == 204


# -- WebSockets


@pytest.mark.integration
def test_a_websocket_without_a_login_has_the_handshake_timeout(clock, port):
    client = port.websocket()
    client.sendall(b"\x89\x80\0\0\0\0")
    assert client.recv(2) == b"\x8a\0"  # the pong: the MQTT connection exists
    clock.advance(HANDSHAKE_TIMEOUT - 1)
    assert port.connections.all
    clock.advance(1)
    read_to_end(client)


@pytest.mark.integration
def test_a_websocket_message_before_the_login_is_small(port):
    client = port.websocket()
    with suppress(ConnectionError):
        client.sendall(frame(bytes(200_000), 16_000_000))
    assert read_to_end(client) == b""


@pytest.mark.integration
def test_a_logged_in_websocket_is_no_http_connection(port):
    client = port.websocket()
    client.sendall(frame(CONNECT))
    assert client.recv(99) == b"\x82\4\x20\2\0\0"
    assert not port.connections.counted
    client.sendall(frame(mqtt.packet(mqtt.PUBLISH, b"\0\1t" + bytes(1 << 20))) + frame(PINGREQ))
    assert client.recv(99) == b"\x82\2\xd0\0"


@pytest.mark.integration
def test_a_large_websocket_message_is_handled_in_slices(port, monkeypatch):
    sizes, receive = [], MQTTConnection.receive
    monkeypatch.setattr(
        MQTTConnection, "receive", lambda it, data: sizes.append(len(data)) or receive(it, data)
    )
    client = port.websocket()
    client.sendall(frame(CONNECT))
    client.recv(99)
    client.sendall(frame(mqtt.packet(mqtt.PUBLISH, b"\0\1t" + bytes(999)) * 999 + PINGREQ))
    assert client.recv(99) == b"\x82\2\xd0\0"
    assert max(sizes) <= 128 << 10


@pytest.mark.integration
def test_mqtt_over_websocket_can_be_disabled(broker, stack):
    require_module("websockets")
    port = Port(serve(broker, "127.0.0.1", 0, settings=ServerSettings(web_mqtt=False)), stack)
    assert b"is disabled" in read_to_end(port.connect(head("GET /ws", UPGRADE)))
