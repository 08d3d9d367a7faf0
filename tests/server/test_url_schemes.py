"""One port serves `amqp://` and `minibroker://`, and the first bytes select the AMQP version."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import pytest

from minibroker import Broker
from minibroker.wire.amqp.constants import PROTOCOL_HEADER
from minibroker.wire.amqp1.frames import SASL_HEADER
from minibroker_client import Connection

from ..support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from minibroker.server import HostedServer


def connect_socket(server: HostedServer) -> socket.socket:
    port = urlsplit(server.url).port
    assert port is not None
    return socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT)


@pytest.mark.parametrize("pieces", [1, 2, 8])
@pytest.mark.parametrize(
    ("header", "answer"),
    [(PROTOCOL_HEADER, b"\x01\x00\x00\x00\x00"), (SASL_HEADER, SASL_HEADER)],
    ids=["0-9-1", "1.0"],
)
def test_the_first_bytes_select_the_protocol(make_broker, serve, header, answer, pieces) -> None:
    server = serve(make_broker())
    with connect_socket(server) as client:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        size = len(header) // pieces
        for at in range(0, len(header), size):
            client.sendall(header[at : at + size])
        assert client.recv(len(answer), socket.MSG_WAITALL) == answer


def test_an_unknown_protocol_is_answered_with_the_amqp_header(
    broker: Broker, serve: Callable[..., HostedServer]
) -> None:
    server = serve(broker)
    with connect_socket(server) as client:
        client.sendall(b"MiniBRK!GET / HTTP")
        assert client.recv(8, socket.MSG_WAITALL) == PROTOCOL_HEADER
        assert client.recv(1) == b""


def test_a_server_has_urls_for_both_schemes(
    broker: Broker, serve: Callable[..., HostedServer]
) -> None:
    server = serve(broker)
    assert server.native_url == server.url.replace("amqp", "minibroker")
    for url in (server.url, server.native_url):
        with Connection(url) as connection:
            connection.connect()
            assert connection.as_uri().startswith(url.split(":")[0])


@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
def test_both_schemes_work_over_a_unix_socket(short_tmp_path: Path, scheme: str) -> None:
    path = str(short_tmp_path / "broker.sock")
    with Broker() as broker, broker.listen(unix=path) as server:
        url = server.native_url if scheme == "minibroker" else server.url
        assert url == f"{scheme}+unix://{path}"
        with Connection(url) as connection:
            connection.default_channel.declare_queue("q")
            assert connection.as_uri() == url
        assert "q" in broker.vhosts["/"].queues


@pytest.mark.parametrize("scheme", ["amqp", "memory"])
def test_a_commit_returns_messages_that_have_become_unroutable(scheme: str) -> None:
    with Broker() as broker, broker.listen() as server:
        urls = {"amqp": server.url, "memory": broker}
        with Connection(urls[scheme]) as connection:
            back: list[object] = []
            channel = connection.channel()
            channel.events["basic_return"].add(lambda error, *_: back.append(error.reply_code))
            channel.declare_queue("q")
            channel.tx_select()
            channel.publish("", "q", b"x", mandatory=True)
            connection.channel().delete_queue("q")
            channel.tx_commit()
            while not back:
                connection.drain_events(timeout=TIMEOUT)
            assert back == [312]
