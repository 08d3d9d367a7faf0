"""Aborting a connection from another thread immediately wakes the threads that wait on it."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest
import trustme

from minibroker import Broker
from minibroker.server.tls import server_context
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection
from minibroker_client.exceptions import ConnectionLost, RecoverableConnectionError
from minibroker_client.network import socket_connection

from ...support.proxy import Proxy
from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path


class StallingProxy(Proxy):
    """A proxy that stops forwarding while `stopped` is set."""

    stopped = False

    def _forward(self, source: socket.socket, sink: socket.socket, back: bool, pair: Any) -> None:
        ended = threading.Event()
        with suppress(OSError):
            while data := source.recv(1 << 16):
                while self.stopped and source.fileno() >= 0:
                    ended.wait(0.01)
                sink.sendall(data)
        self._close(pair)


@pytest.fixture(params=["amqp", "minibroker", "amqps", "minibrokers"])
def proxied(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[StallingProxy, Any]]:
    """Yield a proxy and a connection through it, with and without TLS."""
    authority = trustme.CA()
    certificate = authority.issue_cert("localhost")
    files = {name: tmp_path / f"{name}.pem" for name in ("ca", "cert", "key")}
    authority.cert_pem.write_to_path(str(files["ca"]))
    certificate.cert_chain_pems[0].write_to_path(str(files["cert"]))
    certificate.private_key_pem.write_to_path(str(files["key"]))
    is_tls = request.param.endswith("s")
    tls = server_context(str(files["cert"]), str(files["key"])) if is_tls else None
    with (
        Broker() as broker,
        broker.listen(tls=tls) as server,
        StallingProxy(urlsplit(server.url).port or 0) as proxy,
    ):
        url = f"{request.param}://localhost:{proxy.port}/"
        with Connection(url, ssl={"ca_certs": str(files["ca"])} if is_tls else False) as connection:
            connection.connect()
            yield proxy, connection
            proxy.stopped = False


@pytest.mark.sample(2)
@pytest.mark.integration
@pytest.mark.parametrize(
    "wait",
    [
        lambda channel, _: channel.publish("", "q", bytes(64 << 20), channel.properties({})),
        lambda channel, _: channel.call(QueueDeclare("q")),
        lambda _, connection: connection._engine.transport_connection.drain(),
    ],
    ids=["sending", "an answer", "a message"],
)
def test_a_thread_waiting_on_an_aborted_connection_gets_an_error_immediately(
    proxied: tuple[StallingProxy, Connection], wait: Callable[[Any, Any], object]
) -> None:
    proxy, connection = proxied
    raw = connection.channel()._usable_transport
    link: Any = connection._engine.transport_connection
    errors: list[BaseException] = []

    def waits() -> None:
        try:
            wait(raw, connection)
        except ConnectionLost as error:
            errors.append(error)

    proxy.stopped = True
    thread = threading.Thread(target=waits)
    thread.start()
    thread.join(0.3)
    assert thread.is_alive()
    link.abort()
    thread.join(TIMEOUT)
    assert [str(error) for error in errors] == [f"the connection to {link._url} was aborted"]
    assert link.closed


def test_aborting_logs_the_publishes_that_may_be_lost(
    proxied: tuple[StallingProxy, Connection], caplog: pytest.LogCaptureFixture
) -> None:
    proxy, connection = proxied
    raw = connection.channel()._usable_transport
    link: Any = connection._engine.transport_connection
    proxy.stopped = True
    raw.publish("", "q", b"1", raw.properties({}))
    link.abort()
    with pytest.raises(ConnectionLost, match="was aborted"):
        link.drain(TIMEOUT)
    assert "may have been lost (messages: 1)" in caplog.text


@pytest.mark.integration
def test_closing_ends_in_time_though_the_broker_reads_nothing(
    proxied: tuple[StallingProxy, Connection], monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy, connection = proxied
    raw = connection.channel()._usable_transport
    link: Any = connection._engine.transport_connection
    monkeypatch.setattr(socket_connection, "CLOSE_TIMEOUT", 0.1)

    def sends() -> None:
        with suppress(RecoverableConnectionError):
            raw.publish("", "q", bytes(64 << 20), raw.properties({}))

    proxy.stopped = True
    sending, closing = threading.Thread(target=sends), threading.Thread(target=link.close)
    sending.start()
    sending.join(0.3)
    assert sending.is_alive()
    closing.start()
    closing.join(TIMEOUT / 3)
    ended = not closing.is_alive()
    link.abort()
    sending.join(TIMEOUT)
    closing.join(TIMEOUT)
    assert ended
