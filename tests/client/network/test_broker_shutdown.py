"""A broker that shuts down while a MiniBroker client is connected but not reading its socket."""

from __future__ import annotations

import asyncio
import socket
import ssl
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker_client import Connection, aio
from minibroker_client.exceptions import ConnectionForced

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker.server import HostedServer

NEVER = 3600
"""A close timeout that the test would not survive."""
REASON = "broker forced connection closure with reason 'shutdown'"
CALLS = {
    "request": lambda channel: channel.declare_queue("other"),
    "publish": lambda channel: channel.publish("", "q", b"late"),
    "drain": lambda channel: channel.connection.drain_events(timeout=10),
}


@pytest.fixture(params=["tcp", "unix"])
def server(request: Any) -> Iterator[HostedServer]:
    if request.param == "unix" and not hasattr(socket, "AF_UNIX"):
        pytest.skip("no Unix sockets on this system")
    path = str(request.getfixturevalue("short_tmp_path") / "s") if request.param == "unix" else None
    with Broker() as broker:
        yield broker.listen(unix=path)


@pytest.fixture(params=["url", "native_url"])
def url(request: Any, server: HostedServer) -> str:
    return str(getattr(server, request.param))


@pytest.mark.parametrize("call", CALLS)
def test_an_idle_client_does_not_delay_the_close_and_gets_the_reason(
    server: HostedServer, url: str, call: str
) -> None:
    with Connection(url) as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        server.close(timeout=NEVER)
        with pytest.raises(ConnectionForced, match=REASON):
            CALLS[call](channel)


@pytest.mark.integration
def test_the_reason_is_reported_after_a_heartbeat_went_to_the_closed_socket(
    server: HostedServer, url: str
) -> None:
    with Connection(url) as connection:
        channel = connection.channel()
        server.close(timeout=NEVER)
        transport: Any = connection._engine.transport_connection
        for _ in range(2):  # over TCP, only the second write fails
            transport.protocol.send_heartbeat()
            with transport.guard:
                transport.push()
        with pytest.raises(ConnectionForced, match=REASON):
            channel.declare_queue("q")


@pytest.mark.integration
@pytest.mark.parametrize("call", CALLS)
def test_an_idle_tls_client_does_not_delay_the_close(tmp_path: Any, call: str) -> None:
    trustme = pytest.importorskip("trustme")
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with Broker() as broker:
        server = broker.listen("127.0.0.1", tls=context)
        with Connection(server.url, ssl={"ca_certs": str(tmp_path / "ca.pem")}) as connection:
            channel = connection.channel()
            server.close(timeout=NEVER)
            with pytest.raises(ConnectionForced, match=REASON):
                CALLS[call](channel)


@pytest.mark.integration
@pytest.mark.parametrize("call", ["request", "publish"])
def test_a_blocked_event_loop_does_not_delay_the_close_and_gets_the_reason(
    server: HostedServer, url: str, call: str
) -> None:
    async def main() -> None:
        async with aio.connect(url, recover=False) as connection:
            channel = await connection.channel()
            server.close(timeout=NEVER)
            with pytest.raises(ConnectionForced, match=REASON):
                await CALLS[call](channel)

    asyncio.run(main())
