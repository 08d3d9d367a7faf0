"""Failed and unresponsive connections are detected and reported clearly."""

from __future__ import annotations

import ssl
import threading
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest
import trustme

from minibroker.model.flow_control import MEMORY
from minibroker.server.tls import server_context
from minibroker_client import Connection, Queue
from minibroker_client.exceptions import (
    AccessRefused,
    ConnectionLost,
    FrameInvalid,
    OperationalError,
    PublisherBlocked,
)
from minibroker_client.pools import producers, reset

from ...support.proxy import serve_fixed_reply
from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from minibroker import Broker
    from minibroker.server import HostedServer

    from ...support.proxy import Proxy

SECRET = "s3cret"


@pytest.mark.integration
def test_missed_heartbeats_reveal_a_silent_broker(proxy: Proxy, scheme: str) -> None:
    with Connection(f"{proxy.url(scheme)}?heartbeat=1") as connection:
        channel = connection.default_channel
        channel.declare_queue("q")
        proxy.discarding = True
        with pytest.raises(ConnectionLost, match=r"no data received for 2 seconds, heartbeats"):
            connection.drain_events(timeout=TIMEOUT)
        assert not connection.connected


@pytest.mark.integration
def test_heartbeats_are_sent_while_the_application_is_busy(proxy: Proxy, scheme: str) -> None:
    with Connection(f"{proxy.url(scheme)}?heartbeat=1") as connection:
        queue = Queue("q", durable=False)
        stop = threading.Event()
        with connection.Consumer(queue, callbacks=[lambda _, message: message.ack()]):
            connection.Producer().publish("x", routing_key="q")
            connection.drain_events(timeout=TIMEOUT)
            stop.wait(3.2)  # simulates a handler that outlasts the heartbeat timeout
            connection.heartbeat_check()
            connection.Producer().publish("y", routing_key="q")
            connection.drain_events(timeout=TIMEOUT)


def test_a_closed_port_raises_connection_refused(scheme: str) -> None:
    url = f"{scheme}://me:{SECRET}@127.0.0.1:1/v"
    with pytest.raises(
        ConnectionRefusedError, match=f"{scheme}://me:\\*\\*@127.0.0.1:1/v"
    ) as caught:
        Connection(url).connect()
    assert SECRET not in str(caught.value)
    with pytest.raises(OperationalError, match=r"me:\*\*@"):
        Connection(url).ensure_connection(max_retries=1, interval_start=0)


def test_an_unresolvable_host_name_raises(scheme: str) -> None:
    with pytest.raises(OSError, match=f"cannot connect to {scheme}://nowhere.invalid"):
        Connection(f"{scheme}://nowhere.invalid").connect()


def test_a_rejected_login_raises(real_broker: Broker, scheme: str) -> None:
    with real_broker.listen() as server:
        port = urlsplit(server.url).port
        url = f"{scheme}://guest:{SECRET}@127.0.0.1:{port}/"
        with pytest.raises(AccessRefused, match=r"Login was refused.*guest:\*\*@") as caught:
            Connection(url).connect()
        assert SECRET not in str(caught.value)
        assert caught.value.reply_code == 403


def test_another_protocol_at_the_port_raises(scheme: str) -> None:
    listener, port = serve_fixed_reply(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    with listener, pytest.raises(FrameInvalid, match=f"HTTP/1.*127.0.0.1:{port}"):
        Connection(f"{scheme}://127.0.0.1:{port}").connect()


@pytest.mark.integration
def test_connecting_to_a_silent_server_times_out(scheme: str) -> None:
    listener, port = serve_fixed_reply(b"")
    url = f"{scheme}://127.0.0.1:{port}?connect_timeout=0.2"
    with listener, pytest.raises(TimeoutError, match=f"{scheme}://.* did not answer within 0.2"):
        Connection(url).connect()


def test_a_broker_that_hangs_up_during_the_handshake(proxy: Proxy, scheme: str) -> None:
    proxy.refusing = True
    with pytest.raises(ConnectionLost, match="the broker closed it|reset"):
        Connection(proxy.url(scheme)).connect()


# -- TLS


@pytest.fixture
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def listen_tls(
    real_broker: Broker, authority: trustme.CA, tmp_path: Path
) -> Iterator[Callable[..., HostedServer]]:
    """Yield a function that starts a TLS listener with a certificate for a given hostname."""
    servers: list[HostedServer] = []

    def serve(name: str = "localhost") -> HostedServer:
        certificate = authority.issue_cert(name)
        cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
        certificate.cert_chain_pems[0].write_to_path(str(cert))
        certificate.private_key_pem.write_to_path(str(key))
        servers.append(real_broker.listen(tls=server_context(str(cert), str(key))))
        return servers[-1]

    yield serve
    for server in servers:
        server.close()


def tls_url(server: HostedServer, scheme: str) -> str:
    return f"{scheme}s://localhost:{urlsplit(server.url).port}/"


@pytest.mark.integration
def test_tls_works_with_the_right_ca(
    listen_tls: Callable[..., HostedServer], authority: trustme.CA, tmp_path: Path, scheme: str
) -> None:
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    url = tls_url(listen_tls(), scheme)
    got: list[Any] = []
    with (
        Connection(url, ssl={"ca_certs": str(tmp_path / "ca.pem")}) as connection,
        connection.Consumer(Queue("q"), callbacks=[lambda body, _: got.append(body)]),
    ):
        connection.Producer().publish(bytes(300_000), routing_key="q")
        connection.Producer().publish(b"small", routing_key="q")
        while len(got) < 2:
            connection.drain_events(timeout=TIMEOUT)
    assert [len(body) for body in got] == [300_000, 5]


@pytest.mark.integration
def test_an_unknown_ca_is_rejected(listen_tls: Callable[..., HostedServer], scheme: str) -> None:
    with pytest.raises(ssl.SSLCertVerificationError, match=f"TLS handshake with {scheme}s://"):
        Connection(tls_url(listen_tls(), scheme)).connect()


def test_a_certificate_for_another_name_is_rejected(
    listen_tls: Callable[..., HostedServer], authority: trustme.CA, tmp_path: Path, scheme: str
) -> None:
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    options = {"ca_certs": str(tmp_path / "ca.pem")}
    url = tls_url(listen_tls("elsewhere.example"), scheme)
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        Connection(url, ssl=options).connect()
    with Connection(url, ssl={**options, "server_hostname": "elsewhere.example"}) as connection:
        connection.connect()


def test_a_tls_mismatch_in_either_direction_raises(
    listen_tls: Callable[..., HostedServer], proxy: Proxy, scheme: str
) -> None:
    with pytest.raises(OSError, match=f"{scheme}s://"):
        Connection(proxy.url(f"{scheme}s")).connect()
    plain = tls_url(listen_tls(), scheme).replace(f"{scheme}s", scheme, 1)
    with pytest.raises((OSError, ConnectionLost, FrameInvalid), match=f"{scheme}://"):
        Connection(f"{plain}?connect_timeout=2").connect()


def test_an_unknown_tls_option_is_named(scheme: str) -> None:
    with pytest.raises(ValueError, match="unknown TLS option 'colour'"):
        Connection(f"{scheme}s://localhost", ssl={"colour": 1}).connect()


# -- blocked connections and threads


@pytest.mark.integration
def test_a_blocked_publisher_waits_or_times_out(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    with Connection(proxy.url(scheme)) as connection:
        producer = connection.Producer()
        channel = connection.default_channel
        channel.declare_queue("q")
        gate, guard = real_broker._model.flow_control, real_broker._model.lock
        with guard:
            gate.block(MEMORY, lambda: "")
        with pytest.raises(PublisherBlocked, match="low on memory.*may still take effect"):
            producer.publish("goes into the socket", routing_key="q", timeout=0.05)
        with pytest.raises(PublisherBlocked, match="low on memory") as raised:
            producer.publish("x", routing_key="q", timeout=0.05)
        assert [each.state for each in raised.value.failed_messages] == ["unsent"]
        threading.Timer(0.05, lambda: _unblock(gate, guard)).start()
        producer.publish("waits", routing_key="q")
        assert channel.declare_queue("q", passive=True).message_count == 2


def _unblock(gate: Any, guard: Any) -> None:
    with guard:
        gate.unblock(MEMORY)


@pytest.mark.integration
def test_a_retried_publish_survives_two_losses_at_any_byte_of_connecting(
    proxy: Proxy, scheme: str, real_broker: Broker
) -> None:
    real_broker.connect().channel().declare_queue("q", durable=True)
    cuts = range(1, 1000, 20)
    for number in cuts:
        proxy.cut_after = number
        second = iter([number])
        policy = {
            "interval_start": 0, "interval_step": 0, "max_retries": 5,
            "errback": lambda *_, second=second: setattr(proxy, "cut_after", next(second, None)),
        }  # fmt: skip
        options = {"confirm_publish": True, "interval_start": 0}
        with Connection(proxy.url(scheme), transport_options=options) as connection:
            connection.Producer().publish(number, routing_key="q", retry=True, retry_policy=policy)
    assert real_broker.vhosts["/"].queues["q"].message_count >= len(cuts)


@pytest.mark.integration
def test_threads_share_pools(proxy: Proxy, scheme: str, real_broker: Broker) -> None:
    connection = Connection(proxy.url(scheme), transport_options={"confirm_publish": True})
    real_broker.connect().channel().declare_queue("q", durable=True)
    errors: list[BaseException] = []

    def work() -> None:
        try:
            for number in range(20):
                with producers[connection].acquire(block=True) as producer:
                    producer.publish(number, routing_key="q", retry=True)
                if number == 10:
                    proxy.cut()
        except BaseException as error:  # noqa: BLE001 -- checked by the test
            errors.append(error)

    threads = [threading.Thread(target=work) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    reset()
    assert errors == []
    assert real_broker.vhosts["/"].queues["q"].message_count >= 120
