"""Every listener reports a port in use, also on systems whose `bind` would succeed.

macOS, the BSDs and Windows let 127.0.0.1 be bound while another program, such as Docker, listens on
all addresses. `SO_REUSEPORT` gives `bind` the same tolerance here, using loopback only.
"""

import asyncio
import errno
import socket

import pytest

from minibroker import Broker
from minibroker.management import serve
from minibroker.recording.proxy import ProxySettings, RecordingProxy
from minibroker.server import sockets
from minibroker.testing.control.endpoint import Endpoint

from ..support.platforms import requires
from ..support.ports import free_ports

pytestmark = requires("SO_REUSEPORT")
HOST = "127.0.0.1"


async def run_proxy(port):
    async with RecordingProxy(f"amqp://{HOST}:1", print, ProxySettings(HOST, port)):
        pass


LISTENERS = {
    "amqp": lambda broker, port: broker.listen(HOST, port),
    "localhost": lambda broker, port: broker.listen("localhost", port),
    "mqtt": lambda broker, port: broker.listen(HOST, 0, mqtt=port),
    "stomp": lambda broker, port: broker.listen(HOST, 0, stomp=port),
    "web-stomp": lambda broker, port: broker.listen(HOST, 0, web_stomp=port),
    "http": lambda broker, port: serve(broker, HOST, port),
    "control": lambda _, port: Endpoint(print, HOST, port).close(),
    "proxy": lambda _, port: asyncio.run(run_proxy(port)),
}


@pytest.fixture(autouse=True)
def _tolerant_bind(monkeypatch):
    original = socket.socket.bind

    def bind(sock, address):
        if address[1]:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        original(sock, address)

    monkeypatch.setattr(socket.socket, "bind", bind)
    monkeypatch.setattr(sockets, "BIND_DETECTS_OVERLAP", False)


@pytest.mark.parametrize("listener", LISTENERS)
def test_a_port_is_in_use_until_the_other_program_stops_listening(listener):
    (port,) = free_ports(1)
    with Broker() as broker:
        with socket.create_server((HOST, port)) as other:
            with socket.create_connection((HOST, port)):
                other.accept()[0].close()  # leaves the port in TIME_WAIT
            with pytest.raises(OSError, match="in use") as caught:
                LISTENERS[listener](broker, port)
        assert caught.value.errno == errno.EADDRINUSE
        LISTENERS[listener](broker, port)
