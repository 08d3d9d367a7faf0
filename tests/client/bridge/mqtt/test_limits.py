"""Server limits, rejections and missing replies, tested against the configurable MQTT server."""

from __future__ import annotations

import logging
import threading
import time
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

from minibroker.wire.amqp.spec import QueueBind, QueueDeclare
from minibroker_client import exceptions
from minibroker_client.bridge import Bridge, BridgeLink
from minibroker_client.bridge.extensions import MessageForbidden
from minibroker_client.bridge.mqtt import client, transport
from minibroker_client.bridge.mqtt.adapter import MqttChannel, ServerNotes
from minibroker_client.bridge.mqtt.client import MqttClient
from minibroker_client.bridge.mqtt.settings import Settings
from minibroker_client.transport.base import Listener

from ....support.waiting import TIMEOUT, wait_until
from ..conftest import BrokerEnd
from .conftest import QUICK_RETRIES, address, address_of
from .server import MqttServer


def up(near: BrokerEnd, server: MqttServer, **settings: Any) -> BridgeLink:
    defaults = {
        "name": "up",
        "source": near.where,
        "queue": "q",
        "target": server.url,
        "exchange": "",
    }
    return BridgeLink(**{**defaults, **QUICK_RETRIES, **settings})


def down(far: BrokerEnd, server: MqttServer, **settings: Any) -> BridgeLink:
    defaults = {"name": "down", "source": server.url, "queue": "s/#", "target": far.where}
    return BridgeLink(
        **{**defaults, "exchange": "", "routing_key": "q", **QUICK_RETRIES, **settings}
    )


def publish_keys(near: BrokerEnd, *keys: str, **values: Any) -> None:
    """Publish one message per routing key to the queue `q`, with the key as its body."""
    near.raw.call(QueueBind("q", "amq.topic", "#"))
    for key in keys:
        near.publish(key.encode(), key=key, exchange="amq.topic", **values)


@pytest.mark.parametrize(
    ("packet", "code", "outcome"),
    [
        ("puback", 0x00, "forwarded"),
        *(("puback", code, "nacked") for code in (0x80, 0x83, 0x91, 0x97, 0xFF)),
        *(("puback", code, "unfit") for code in (0x90, 0x95, 0x99)),
        *(("disconnect", code, "unfit") for code in (0x81, 0x90, 0x95, 0x99)),
        ("puback", 0x87, "forbidden"),
        ("disconnect", 0x87, "forbidden"),
    ],
)
def test_a_reason_code_decides_whether_a_message_leaves_the_source(near, packet, code, outcome):
    codes = {"a": code}
    server = MqttServer(**{f"{packet}_codes": codes})
    publish_keys(near, "a")
    with server, Bridge(up(near, server, unfit="drop")) as bridge:

        def counts():
            health = bridge.health()["up"]
            return health.forwarded, health.dropped

        if outcome != "forwarded":
            wait_until(lambda: f"({code:#x})" in str(bridge.health()["up"].last_error))
        if outcome in {"nacked", "forbidden"}:
            wait_until(lambda: bridge.health()["up"].errors >= 3)
            assert counts() == (0, 0)
        if outcome == "forbidden":
            publish_keys(near, "allowed")
            wait_until(lambda: counts() == (1, 0))
        if outcome != "forwarded":
            codes.clear()
        expected = {"unfit": (0, 1), "forbidden": (2, 0)}.get(outcome, (1, 0))
        wait_until(lambda: counts() == expected)
    assert near.count() == 0


def test_a_forbidden_message_is_not_blamed_for_a_later_connection_loss(near):
    publish_keys(near, "a")
    server = MqttServer(disconnect_codes={"a": 0x87})
    with server, Bridge(up(near, server, unfit="drop")) as bridge:
        wait_until(lambda: bridge.health()["up"].aside)
        server.disconnect_codes["a"] = 0x8B
        wait_until(lambda: "shutting down" in str(bridge.health()["up"].last_error))
    assert near.count() == 1


@pytest.mark.integration
def test_a_duplicate_puback_is_ignored(near: BrokerEnd) -> None:
    publish_keys(near, "a", "b")
    with MqttServer(acks=2) as server, Bridge(up(near, server)) as bridge:
        wait_until(lambda: bridge.health()["up"].forwarded == 2 or bridge.health()["up"].errors)
        assert bridge.health()["up"].last_error is None
    assert near.count() == 0


@pytest.mark.integration
def test_only_the_message_that_is_too_large_or_has_no_topic_is_unfit(near: BrokerEnd) -> None:
    near.raw.call(QueueBind("q", "amq.topic", "#"))
    for key, body in (("a", b"1"), ("a", b"x" * 300), ("a\nb", b"2"), ("a", b"3")):
        near.publish(body, key=key, exchange="amq.topic")
    with MqttServer(connack_properties={"packet_size": 300}) as server:
        with Bridge(up(near, server, unfit="drop")) as bridge:
            wait_until(lambda: bridge.health()["up"].forwarded == 2)
        assert [each.body for each in server.received] == [b"1", b"3"]
        assert bridge.health()["up"].dropped == 2


def test_a_packet_may_be_as_large_as_the_maximum_packet_size() -> None:
    with MqttServer(connack_properties={"packet_size": 200}) as server:
        wire = MqttClient(address(server.url), Settings(side="to", client_id=""))
        overhead = 1 + 2 + 2 + len("a/b") + 2 + 1
        wire.publish("a/b", b"x" * (200 - overhead), False, {})
        wire.pump_until(lambda: not wire.publish_tracker.is_pending(1), TIMEOUT)
        assert server.received[0].size == 200
        with pytest.raises(
            ValueError, match="a packet of 201 bytes is too large: the server's limit is 200"
        ):
            wire.publish("a/b", b"x" * (201 - overhead), False, {})
        wire.close()


@pytest.mark.integration
def test_server_limits_below_the_requested_values_are_logged_once(
    near: BrokerEnd, far: BrokerEnd, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    publish_keys(near, "a")
    with MqttServer(connack_properties={"session_expiry": 3600, "retain": 0}) as server:
        links = up(near, server, target_options={"retain": True}), down(far, server)
        with Bridge(*links) as bridge:
            wait_until(lambda: bridge.health()["up"].forwarded == 1)
            wait_until(lambda: len(server.connects) == 2)
            server.cut()
            wait_until(lambda: len(server.connects) >= 4)
        assert not server.received[0].retain
    logged = [each.message for each in caplog.records]
    kept = (
        "the server keeps messages for 3600 seconds while the bridge is offline, not indefinitely"
    )
    for text in (
        kept,
        "the server does not support retained messages, so the retain option has no effect",
    ):
        assert sum(text in each for each in logged) == 1


@pytest.mark.integration
def test_a_message_without_subscribers_is_kept_until_its_topic_has_one(near):
    publish_keys(near, "a", "subscribed")
    with MqttServer(puback_codes={"a": 0x10}) as server, Bridge(up(near, server)) as bridge:
        wait_until(lambda: (it := bridge.health()["up"]).forwarded == it.aside == 1, bridge.health)
        assert "topic 'a' has no subscribers" in bridge.health()["up"].last_error
        server.puback_codes.clear()
        wait_until(lambda: bridge.health()["up"].forwarded == 2)
    assert near.count() == 0


@pytest.mark.integration
@pytest.mark.parametrize(
    ("settings", "counter"),
    [
        ({"unroutable": "dead-letter"}, "dead_lettered"),
        ({"unroutable": "drop"}, "forwarded"),
        ({"target_options": {"retain": True}}, "forwarded"),
    ],
)
def test_a_message_without_subscribers_is_not_retried_if_the_link_allows_it(
    near, settings, counter
):
    publish_keys(near, "a")
    server = MqttServer(puback_codes={"a": 0x10})
    with server, Bridge(up(near, server, **settings)) as bridge:
        wait_until(lambda: getattr(bridge.health()["up"], counter) == 1, bridge.health)
    assert near.count() == 0


def test_a_lost_session_is_logged(far: BrokerEnd, caplog: pytest.LogCaptureFixture) -> None:
    with MqttServer() as server, Bridge(down(far, server)):
        wait_until(lambda: len(server.filters) == 1)
        assert "lost the session" not in caplog.text
        server.cut()
        wait_until(
            lambda: "lost the session and messages of client ID minibroker-down-" in caplog.text
        )


@pytest.mark.parametrize(
    ("connack_properties", "side", "error_text"),
    [
        ({"maximum_qos": 0}, "to", "supports only QoS 0"),
        ({"maximum_qos": 0}, "from", "supports only QoS 0"),
        ({"receive_maximum": 0}, "to", "Receive Maximum is 0"),
        ({"wildcards": 0}, "from", "does not support wildcard subscriptions such as 's/#'"),
    ],
)
def test_incompatible_server_limits_are_reported(
    connack_properties: dict[str, int], side: str, error_text: str
) -> None:
    settings = Settings(side=side, client_id="c", topic_filter="s/#" if side == "from" else "")
    with (
        MqttServer(connack_properties=connack_properties) as server,
        pytest.raises(exceptions.NotSupported, match=error_text),
    ):
        MqttClient(address(server.url), settings)


def test_a_rejected_subscription_reports_the_reason() -> None:
    with MqttServer(subscriptions={"s/#": 0x87, "t": 0}) as server:
        wire = MqttClient(address(server.url), Settings(side="from", client_id="c"))
        with pytest.raises(exceptions.AccessRefused, match=r"'s/#' was rejected: Not authorized"):
            wire.subscribe("s/#", 5)
        with pytest.raises(exceptions.NotSupported, match="granted only QoS 0"):
            wire.subscribe("t", 5)
        wire.close()


@pytest.mark.integration
@pytest.mark.parametrize("answers", [True, False])
def test_the_client_falls_back_to_mqtt_3_1_1(
    near: BrokerEnd, caplog: pytest.LogCaptureFixture, answers: bool
) -> None:
    publish_keys(near, "a")
    with MqttServer(versions=(4,), answers_unknown=answers) as server:
        with Bridge(up(near, server)) as bridge:
            wait_until(lambda: bridge.health()["up"].forwarded == 1)
        assert server.connects == ([5, 4] if answers else [5, 5, 5, 4])
    assert caplog.text.count("the server supports only MQTT 3.1.1") == 1


def test_there_is_no_fallback_if_a_server_with_mqtt_5_stops_answering(near: BrokerEnd) -> None:
    with MqttServer(answers_unknown=False) as server, Bridge(up(near, server)) as bridge:
        wait_until(lambda: bridge.health()["up"].state == "running")
        server.versions = ()  # as Mosquitto at `max_connections`
        server.cut()
        wait_until(lambda: len(server.connects) > 5)
    assert set(server.connects) == {5}


def test_there_is_no_fallback_if_mqtt_5_is_requested_or_required(near: BrokerEnd) -> None:
    with MqttServer(versions=(4,)) as server:
        for settings in ({"target": f"{server.url}?protocol=5"}, {"opposite": ["down"]}):
            with Bridge(up(near, server, **settings)) as bridge:
                wait_until(lambda bridge=bridge: bridge.health()["up"].errors)
                assert "(protocol 5)" in str(bridge.health()["up"].last_error)
        assert set(server.connects) == {5}


@pytest.mark.parametrize("side", ["from", "to"])
def test_an_unresponsive_server_is_detected_after_twelve_seconds(
    side: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 0.0
    clock = SimpleNamespace(monotonic=lambda: now, sleep=time.sleep)
    monkeypatch.setattr("minibroker_client.bridge.mqtt.client.time", clock)
    with MqttServer() as server:
        wire = MqttClient(address(server.url), Settings(side=side, client_id="c"))
        now = 6.0
        wait_until(lambda: wire.pump(0) or server.pings == 1)  # the server replies to a ping
        wait_until(lambda: wire.pump(0) or wire.liveness.idle_time(now) == 0)
        server.silent = True
        now = 12.0
        wire.pump(0)
        now = 17.9
        wire.pump(0)
        now = 18.0
        with pytest.raises(exceptions.ConnectionLost, match="no answer for 12 seconds"):
            wire.pump(0)
        assert wire.closed
        wire.close()


def test_the_client_honors_a_shorter_server_keepalive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = 0.0
    clock = SimpleNamespace(monotonic=lambda: now, sleep=time.sleep)
    monkeypatch.setattr("minibroker_client.bridge.mqtt.client.time", clock)
    with MqttServer(connack_properties={"keep_alive": 4}) as server:
        wire = MqttClient(address(server.url), Settings(side="from", client_id="c"))
        now = 3.0
        wire.pump(0)
        wire.close()  # waits until the server has read everything
        assert server.pings == 1


@pytest.mark.parametrize("silent", [True, False])
@pytest.mark.parametrize("how", ["abort", "close"])
def test_a_connection_can_be_ended_from_another_thread(how: str, silent: bool) -> None:
    with MqttServer() as server:
        wire = MqttClient(address(server.url), Settings(side="to", client_id=""))
        server.silent = silent
        other = threading.Timer(0.05, getattr(wire, how))
        other.start()
        with pytest.raises(exceptions.ConnectionLost):
            wire.pump_until(lambda: False, TIMEOUT)
        other.join()  # an error in the thread fails the test
        wire.close()


def test_messages_received_during_a_queue_declare_are_dispatched(far: BrokerEnd) -> None:
    with MqttServer() as server:
        connection = transport.connect(address_of(down(far, server), "from"))
        channel = connection.channel(Listener(print, print))
        inbox: list[Any] = []
        channel.consume("s/#", inbox.append)
        server.publish("s/1", b"1")
        wait_until(
            lambda: channel.call(QueueDeclare("s/#", passive=True)) and connection._client.messages
        )
        connection.drain(0)
        assert [each.message.body for each in inbox] == [b"1"]
        with pytest.raises(TimeoutError):
            connection.drain(0)
        connection.close()


@pytest.mark.integration
def test_no_subscription_begins_with_a_dollar(far: BrokerEnd) -> None:
    """AWS IoT closes the connection of a client that makes such a subscription."""
    for protocol in ("5", "3.1.1"):
        with MqttServer() as server:
            link = down(far, server, source_options={"protocol": protocol})
            with Bridge(link) as bridge:
                wait_until(lambda server=server: server.filters)
                server.publish("s/1", b"1", b"2")
                wait_until(lambda bridge=bridge: bridge.health()["down"].forwarded == 2)
                wait_until(lambda server=server: len(server.acked) == 2)
            assert set(server.filters) == {"s/#"}


@pytest.mark.parametrize(
    ("code", "error", "text"),
    [
        (
            0x8E,
            exceptions.ConnectionForced,
            "taken over (0x8e) (another client connected with client ID 'c')",
        ),
        (0x95, exceptions.ContentTooLarge, "Packet too large (0x95)"),
        (0x81, exceptions.FrameInvalid, "Malformed packet (0x81)"),
        (0x87, MessageForbidden, "Not authorized (0x87)"),
        (0x99, exceptions.PreconditionFailed, "reason (0x99)"),
        (0x8B, exceptions.ConnectionForced, "closed the connection: Server shutting down (0x8b)"),
    ],
)
def test_the_reason_for_a_server_disconnect_is_reported(
    code: int, error: type[Exception], text: str
) -> None:
    with MqttServer(disconnect_codes={"a": code}) as server:
        wire = MqttClient(address(server.url), Settings(side="to", client_id="c"))
        wire.publish("a", b"x", False, {})
        for _ in range(2):  # later calls report the same reason
            with pytest.raises(error) as caught:
                wire.pump_until(lambda: False, TIMEOUT)
            assert type(caught.value) is error
            assert text in str(caught.value)
        wire.close()


def test_a_large_message_is_sent_and_received_in_parts() -> None:
    body = bytes(range(256)) * 8192
    with MqttServer() as server:
        wire = MqttClient(address(server.url), Settings(side="to", client_id=""))
        wire.publish("a", body, False, {})
        wire.pump_until(lambda: not wire.publish_tracker.is_pending(1), TIMEOUT)
        assert server.received[0].body == body
        threading.Thread(target=server.publish, args=("b", body, b"next")).start()
        wire.pump_until(lambda: len(wire.messages) == 2, TIMEOUT)
        assert [each.body for each in wire.messages] == [body, b"next"]
        wire.close()


def test_free_packet_identifiers_are_reused() -> None:
    with MqttServer() as server:
        wire = MqttClient(address(server.url), Settings(side="to", client_id=""))
        wire._identifier = 0xFFFE
        for _ in range(3):
            wire.publish("a", b"", False, {})
        wire.pump_until(lambda: not wire.publish_tracker.outstanding, TIMEOUT)
        assert (wire.publish_tracker.last, wire.publish_tracker.take_nacked()) == (3, [])
        wire.close()


def test_a_stalled_source_stops_reading_and_a_target_keeps_no_messages(monkeypatch) -> None:
    monkeypatch.setattr(client, "MAX_BACKLOG", 1)
    settings = Settings(side="to", client_id="")
    with MqttServer() as server, closing(MqttClient(address(server.url), settings)) as wire:
        server.publish("a", b"first")
        wire.pump_until(lambda: len(wire.messages) == 1, TIMEOUT)
        server.publish("a", b"second")
        wait_until(wire._wire.peek)
        channel = MqttChannel(wire, settings, ServerNotes(), None)
        channel.call(QueueDeclare("a", passive=True))
        assert [each.body for each in wire.messages] == [b"first"]
        channel.dispatch()
        channel.call(QueueDeclare("a", passive=True))
        assert [each.body for each in wire.messages] == [b"second"]


def test_a_reason_string_is_shown_without_terminal_escapes() -> None:
    assert client._describe_reason(0x87, {"reason": "\x1b[2J"}).isprintable()
