"""Connections to an MQTT server: sessions, authentication, TLS, and the restriction to bridges."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from minibroker.wire.amqp.spec import ConfirmSelect, ExchangeDeclare
from minibroker_client import Connection, exceptions
from minibroker_client.bridge import BridgeLink, LinkError
from minibroker_client.bridge.link import END_OPTION
from minibroker_client.bridge.mqtt import transport
from minibroker_client.bridge.mqtt.client import MqttClient
from minibroker_client.bridge.mqtt.settings import Settings
from minibroker_client.local import memory
from minibroker_client.transport import get_end, get_transport, is_end, known
from minibroker_client.transport.base import Listener

from ....support.waiting import TIMEOUT
from ..conftest import MakeLink
from .conftest import MqttPeer, UnboundedMosquitto, address, address_of


@pytest.fixture
def open_client(mosquitto: UnboundedMosquitto) -> Iterator[Callable[..., MqttClient]]:
    wires: list[MqttClient] = []

    def open_client(side: str = "from", **settings: Any) -> MqttClient:
        client_settings = Settings(**{"side": side, "client_id": f"test-{side}", **settings})
        wires.append(MqttClient(address(mosquitto.url), client_settings))
        return wires[-1]

    yield open_client
    for wire in wires:
        wire.close()


def assert_confirmed(wire: MqttClient, number: int) -> None:
    wire.pump_until(lambda: not wire.publish_tracker.outstanding, TIMEOUT)
    assert (wire.publish_tracker.last, wire.publish_tracker.take_nacked()) == (number, [])


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_unacked_messages_are_redelivered_after_a_reconnect(
    open_client: Callable[..., MqttClient], protocol: str
) -> None:
    source, target = open_client(protocol=protocol), open_client("to", protocol=protocol)
    assert not source.session_present
    source.subscribe("a/#", 5)
    for number in (1, 2):
        target.publish("a/b", b"%d" % number, False, {})
    assert_confirmed(target, 2)
    source.pump_until(lambda: len(source.messages) == 2, TIMEOUT)
    source.ack(source.messages[0].identifier)
    source.close()
    again = open_client(protocol=protocol)
    assert again.session_present
    again.subscribe("a/#", 5)
    again.pump_until(lambda: len(again.messages) == 1, TIMEOUT)
    message = again.messages[0]
    assert (message.body, message.dup) == (b"2", True)
    assert message.identifier == source.messages[1].identifier


def test_publishes_beyond_the_receive_maximum_are_held_back(
    open_client: Callable[..., MqttClient],
) -> None:
    source, target = open_client(), open_client("to", window=1000)
    source.subscribe("#", 5)
    for number in range(1, 101):  # Mosquitto's receive maximum is 20
        target.publish("a", b"%d" % number, False, {})
    assert_confirmed(target, 100)
    source.pump_until(lambda: len(source.messages) == 100, TIMEOUT)
    assert [int(each.body) for each in source.messages] == list(range(1, 101))


def test_another_client_with_the_same_id_takes_over_the_session(
    open_client: Callable[..., MqttClient],
) -> None:
    first = open_client()
    open_client()
    lost = exceptions.RecoverableConnectionError
    with pytest.raises(lost):  # Mosquitto 2.0.11 sends no reason code
        first.pump_until(lambda: False, TIMEOUT)
    assert first.closed
    for use in (lambda: first.pump(0), lambda: first.publish("a", b"", False, {})):
        with pytest.raises(lost):
            use()


def test_an_oversized_packet_is_rejected_before_sending(
    mosquitto: UnboundedMosquitto, open_client: Callable[..., MqttClient]
) -> None:
    mosquitto.lines = ["max_packet_size 1000"]
    mosquitto.restart()
    wire = open_client("to", drops_unroutable=True)
    with pytest.raises(ValueError, match="too large"):
        wire.publish("a", b"x" * 1000, False, {"content_type": "t"})
    wire.publish("a", b"x" * 900, False, {})
    assert_confirmed(wire, 1)


def test_a_wrong_password_is_refused(mosquitto: UnboundedMosquitto) -> None:
    (mosquitto.directory / "passwords").write_text("")
    mosquitto.lines = ["allow_anonymous false", f"password_file {mosquitto.directory}/passwords"]
    mosquitto.restart()
    where = address(f"mqtt://me:secret@127.0.0.1:{mosquitto.port}/")
    for protocol in ("5", "3.1.1"):
        with pytest.raises(exceptions.AccessRefused, match="refused the connection") as caught:
            MqttClient(where, Settings(side="to", client_id="", protocol=protocol))
        assert "secret" not in str(caught.value)


def test_the_server_certificate_is_verified(mosquitto: UnboundedMosquitto, tmp_path: Path) -> None:
    authority = trustme.CA()
    certificate = authority.issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    certificate.private_key_pem.write_to_path(str(tmp_path / "key.pem"))
    certificate.cert_chain_pems[0].write_to_path(str(tmp_path / "cert.pem"))
    mosquitto.lines = [f"certfile {tmp_path}/cert.pem", f"keyfile {tmp_path}/key.pem"]
    mosquitto.restart()
    where = address(f"mqtts://127.0.0.1:{mosquitto.port}/")
    for options in ({"ca_certs": f"{tmp_path}/ca.pem"}, {"cert_reqs": ssl.CERT_NONE}):
        wire = MqttClient(
            where, Settings(side="to", client_id="", ssl=options, drops_unroutable=True)
        )
        wire.publish("a", b"x", False, {})
        assert_confirmed(wire, 1)
        wire.close()
    with pytest.raises(ssl.SSLError, match="TLS handshake with mqtts"):
        MqttClient(where, Settings(side="to", client_id="", ssl=True))


@pytest.mark.parametrize("reply", [b"", b"\xff\xff\xff\xff\xff\xff"])
def test_a_server_that_does_not_speak_mqtt_raises_an_error(reply: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def answer() -> None:
            with listening.accept()[0] as accepted:
                accepted.recv(1)
                accepted.sendall(reply)

        thread = threading.Thread(target=answer)
        thread.start()
        where = address(f"mqtt://127.0.0.1:{listening.getsockname()[1]}/")
        with pytest.raises((exceptions.ConnectionException, OSError)):
            MqttClient(where, Settings(side="to", client_id=""))
        thread.join()


def test_a_connect_failure_names_the_url() -> None:
    with pytest.raises(OSError, match="cannot connect to mqtt://127.0.0.1:1/"):
        MqttClient(address("mqtt://127.0.0.1:1/"), Settings(side="to", client_id=""))


NULL_LISTENER = Listener(lambda _: None, lambda _: None)


def test_drain_times_out_when_no_messages_are_left(down: MakeLink, mqtt_peer: MqttPeer) -> None:
    connection = transport.connect(address_of(down(), "from"))
    inbox: list[Any] = []
    connection.channel(NULL_LISTENER).consume("s/#", inbox.append)
    mqtt_peer.publish("s/1", b"1", b"2")
    while len(inbox) < 2:
        connection.drain(TIMEOUT)
    assert [each.message.body for each in inbox] == [b"1", b"2"]
    with pytest.raises(TimeoutError, match="no packet was received"):
        connection.drain(0)
    connection.heartbeat_check()
    connection.close()
    connection.close()
    assert connection.closed


def test_a_target_has_a_channel_that_confirms(up: MakeLink) -> None:
    connection = transport.connect(address_of(up(unroutable="drop"), "to"))
    channel = connection.channel(NULL_LISTENER)
    channel.call(ConfirmSelect())
    channel.call(ExchangeDeclare("amq.topic", passive=True))
    number = channel.publish("", "a", b"x", channel.properties({}))
    channel.wait_for_answers(0, TIMEOUT)
    assert channel.answer(number)
    connection.close()
    assert channel.closed


def test_only_a_link_can_connect(mosquitto: UnboundedMosquitto) -> None:
    for use in (transport.connect, transport.check):
        with pytest.raises(ValueError, match="can only be the source or target of a bridge"):
            use(address(mosquitto.url))


BRIDGE_ONLY_ERROR = (
    r"mqtts?:// can only be the source or target of a bridge, see docs/embedding/bridges\.md"
)


@pytest.mark.parametrize("scheme", ["mqtt", "mqtts"])
def test_a_bridge_only_scheme_is_not_a_client_transport(scheme: str) -> None:
    for use in (get_transport, lambda scheme: Connection(f"{scheme}://127.0.0.1/")):
        with pytest.raises(ValueError, match=BRIDGE_ONLY_ERROR):
            use(scheme)
    with pytest.raises(ValueError, match=BRIDGE_ONLY_ERROR):
        Connection(["memory://a", f"{scheme}://127.0.0.1/"])
    assert scheme not in known()
    assert is_end(scheme)
    assert get_end(scheme).capabilities.confirms


def test_a_link_connects_to_any_transport() -> None:
    link = BridgeLink(source="memory://a", queue="q", target="mqtt://127.0.0.1/", exchange="")
    assert get_end("memory") is memory.transport
    source = link._source_connection()
    assert END_OPTION not in source.transport_options
    assert link._target_connection().transport_options[END_OPTION] == (link, "to")
    with source:
        assert source.connect().connected


def test_each_failover_url_is_validated() -> None:
    urls = ["mqtt://127.0.0.1:1/", "mqtt://127.0.0.1:2/?retain=perhaps"]
    with pytest.raises(LinkError, match="to: .*perhaps"):
        BridgeLink(source="memory://a", queue="q", target=urls, exchange="")
    with pytest.raises(LinkError, match="from: retain must be"):
        BridgeLink(source=urls, queue="q", target="memory://b", exchange="")
