from __future__ import annotations

import asyncio
import socket
import threading
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.backends.nats import NatsDriver
from minibroker_client.backends.nats.connection import APIError, NatsConnection
from minibroker_client.remote.driver import DriverError
from minibroker_client.transport.base import Address

from ....support.ports import refusing_port
from ....support.servers.backends import NatsServer
from ..drivers import declare, outgoing
from .conftest import address_at

if TYPE_CHECKING:
    from pathlib import Path

    import trustme

    from .conftest import ConfiguredServer
else:
    trustme = pytest.importorskip("trustme")


def test_a_closed_port_raises_driver_error_immediately() -> None:
    with (
        refusing_port() as port,
        pytest.raises(DriverError, match=rf"nats://127.0.0.1:{port}.*refused|failed"),
    ):
        NatsDriver(address_at(port))


def test_tls_requires_a_nats_py_that_never_skips_it() -> None:
    connection = NatsConnection(client=object())
    with pytest.raises(ImportError, match="without TLS.*nats-py==2.17"):
        asyncio.run(connection.open(Address("nats", "127.0.0.1", ssl=True), {}))


def test_an_incompatible_nats_py_is_named(address, monkeypatch) -> None:
    monkeypatch.delattr("nats.aio.client.Client._send_unsubscribe")
    with pytest.raises(ImportError, match=r"_send_unsubscribe.*pip install .nats-py==2"):
        NatsDriver(address)


@pytest.mark.integration
def test_a_silent_server_hits_the_connect_timeout() -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        bound.listen()
        address = replace(address_at(bound.getsockname()[1]), connect_timeout=0.2)
        with pytest.raises(DriverError, match="did not respond within 0.2 s"):
            NatsDriver(address)


def test_user_and_password_come_from_the_url(server: ConfiguredServer) -> None:
    server.configure(authorization={"user": "me", "password": "secret"})
    server.start()
    for user in ("", "me:wrong@", "token@"):
        with pytest.raises(DriverError, match="Authorization Violation"):
            NatsDriver(address_at(server.port, user))
    NatsDriver(address_at(server.port, "me:secret@")).close()


def test_a_user_without_password_is_a_token(server: ConfiguredServer) -> None:
    server.configure(authorization={"token": "secret"})
    server.start()
    NatsDriver(address_at(server.port, "secret@")).close()


def test_a_permissions_violation_is_raised_immediately(server: ConfiguredServer) -> None:
    allowed = ["$JS.API.>", "$KV.>", "$JS.ACK.>"]
    user = {"user": "me", "password": "secret", "permissions": {"publish": allowed}}
    server.configure(authorization={"users": [user]})
    server.start()
    driver = NatsDriver(address_at(server.port, "me:secret@"))
    declare(driver, "q")
    with pytest.raises(DriverError, match=r"permissions violation for publish to .*minibroker\.q"):
        driver.put([outgoing()])
    driver.close()


def test_tls_checks_the_certificate(server: ConfiguredServer, tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    leaf = authority.issue_cert("127.0.0.1")
    leaf.private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    pem = str(tmp_path / "server.pem")
    server.configure(tls={"cert_file": pem, "key_file": pem})
    server.start()
    plain = address_at(server.port)
    NatsDriver(replace(plain, ssl={"ca_certs": str(tmp_path / "ca.pem")})).close()
    with pytest.raises(DriverError, match="certificate verify failed"):
        NatsDriver(replace(plain, ssl=True))


@pytest.mark.integration
def test_a_server_without_jetstream_gives_a_clear_error(tmp_path: Path) -> None:
    class PlainServer(NatsServer):
        def _command(self) -> list[Any]:
            return list(super()._command())[:5]

    with PlainServer(tmp_path) as server:
        if server.service:
            pytest.skip("a real service cannot be reconfigured")
        with pytest.raises(APIError, match="JetStream is enabled"):
            NatsDriver(address_at(server.port))


def test_only_a_message_over_the_servers_limit_is_rejected(
    server: ConfiguredServer,
) -> None:
    server.configure(max_payload=1000)
    server.start()
    driver = NatsDriver(address_at(server.port))
    declare(driver, "q")
    assert driver.features.max_message_size == 1000
    answer = driver.put([outgoing(b"1"), outgoing(b"2" * 990), outgoing(b"3")])
    [refused] = answer.refused
    assert refused[0] == 1
    assert "max_payload is 1000" in refused.reason
    assert [each.message.body for each in driver.lease([("q", 5)], 0)] == [b"1", b"3"]
    driver.close()


def test_a_reset_with_unsent_data_is_detected_immediately(
    driver: NatsDriver,
) -> None:
    """In this case nats-py fails while closing, and invokes no callback."""
    client, lost = driver._client, threading.Event()

    async def reset() -> None:
        driver._wire.disconnect_callbacks.add(lost.set)
        client._pending.append(b"PING\r\n")
        client._pending_data_size += 6
        client._transport._io_reader.set_exception(ConnectionResetError("reset by peer"))
        client._transport._io_writer.transport.abort()

    driver._call(reset())
    assert lost.wait(5)
    with pytest.raises(DriverError, match="the connection was lost: reset by peer"):
        driver.size("q")
