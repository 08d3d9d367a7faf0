"""Acks and confirms on the MQTT channel of a link's source or target."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker.wire.mqtt import Publish
from minibroker_client import exceptions
from minibroker_client.bridge.mqtt.adapter import MqttChannel, ServerNotes
from minibroker_client.bridge.mqtt.client import MqttClient
from minibroker_client.bridge.mqtt.settings import Settings
from minibroker_client.transport.publishes import MAX_REASONS

from ....support.waiting import TIMEOUT
from .conftest import address
from .server import MqttServer


class FakeClient:
    """A fake `MqttClient` that records the calls from a source channel."""

    where = "mqtt://here/"
    closed = False
    publish_tracker = None
    session_present = True
    is_mqtt5 = False

    def __init__(self) -> None:
        self.messages: deque[Any] = deque()
        self.calls: list[tuple[Any, ...]] = []

    def subscribe(self, topic_filter: str, timeout: float | None) -> None:
        self.calls.append(("subscribe", topic_filter))

    def ack(self, number: int) -> None:
        self.calls.append(("ack", number))

    def keep_alive(self) -> None:
        pass


def message(identifier: int) -> Publish:
    return Publish("a/b", b"x", int(identifier > 0), False, identifier)


def source() -> tuple[MqttChannel, FakeClient, list[Any]]:
    client: Any = FakeClient()
    channel = MqttChannel(
        client, Settings(side="from", client_id="c", topic_filter="a/#"), ServerNotes(), None
    )
    inbox: list[Any] = []
    client.messages.append(message(7))  # a message can arrive before SUBACK
    channel.consume("a/#", inbox.append)
    return channel, client, inbox


@contextmanager
def target(server: MqttServer, **settings: Any) -> Iterator[MqttChannel]:
    target_settings = Settings(side="to", client_id="", **settings)
    with server, closing(MqttClient(address(server.url), target_settings)) as client:
        yield MqttChannel(client, target_settings, ServerNotes(), None)


def test_acks_are_sent_in_arrival_order_and_not_for_qos_0() -> None:
    channel, client, inbox = source()
    client.messages.extend([message(8), message(0), message(9)])
    channel.dispatch()
    assert [each.tag for each in inbox] == [1, 2, 3, 4]
    assert inbox[0].message.routing_key == "a.b"
    channel.ack(3, True)
    channel.ack(4, True)
    assert client.calls == [("subscribe", "a/#"), ("ack", 7), ("ack", 8), ("ack", 9)]
    assert channel.highest_tag == 4


def test_a_message_for_an_earlier_filter_is_acked_in_arrival_order() -> None:
    client: Any = FakeClient()
    settings = Settings(side="from", client_id="c", topic_filter="a/#", subscription_id=1)
    channel = MqttChannel(client, settings, ServerNotes(), None)
    first, last = (Publish("old", b"x", 1, False, identifier) for identifier in (6, 8))
    client.messages.extend([first, message(7), last])
    channel.consume("a/#", lambda _: None)
    assert client.calls[1:] == [("ack", 6)]
    channel.ack(1)
    assert client.calls[2:] == [("ack", 7), ("ack", 8)]


@pytest.mark.parametrize(
    ("lacks_subscription", "is_unfinished", "forwarded"),
    [
        (False, False, ["live"]),
        (False, True, ["1", "2", "live"]),
        (True, False, ["1", "2", "live", "1"]),
    ],
)
def test_mqtt_3_forwards_retained_messages_only_for_a_new_or_unfinished_subscription(
    lacks_subscription, is_unfinished, forwarded
):
    client: Any = FakeClient()
    settings = Settings(side="from", client_id="c", topic_filter="#")
    channel = MqttChannel(
        client, settings, ServerNotes(lacks_subscription=lacks_subscription), None
    )
    for number, topic in enumerate(["1", "2", "live", "1"], 1):
        received = Publish(topic, b"", 1, topic != "live", number)
        received.dup = is_unfinished and number == 1
        client.messages.append(received)
    inbox = []
    channel.consume("#", inbox.append)
    channel.ack(channel.highest_tag)
    assert [each.message.routing_key for each in inbox] == forwarded
    assert client.calls[1:] == [("ack", number) for number in (1, 2, 3, 4)]


def test_the_server_backlog_is_reported_as_zero() -> None:
    channel, _, _ = source()
    assert channel.call(QueueDeclare("a/#", passive=True)) == ("a/#", 0, 0)
    with pytest.raises(exceptions.NotSupported, match="no queues"):
        channel.call(QueueDeclare("a/#"))


def test_a_publish_is_acked_or_nacked_by_sequence_number() -> None:
    server = MqttServer(puback_codes={"p/full": 0x97})
    with target(server, prefix="p") as channel:
        properties = channel.properties({"content_type": "t"})
        numbers = [channel.publish("", key, b"x", properties) for key in ("a.b", "full", "c")]
        assert (numbers, channel.unconfirmed) == ([1, 2, 3], 3)
        channel.wait_for_answers(0, TIMEOUT)
        assert [channel.answer(number) for number in (1, 2, 3)] == [True, False, True]
    first = server.received[0]
    assert (first.topic, first.body, first.retain) == ("p/a/b", b"x", False)
    assert first.properties == b"\3\0\1t"  # the content type


def test_a_permanent_rejection_is_reported_once_with_topic_and_reason() -> None:
    with target(MqttServer(puback_codes={"a/b": 0x90, "full": 0x97})) as channel:
        for key in ("a.b", "full"):
            channel.publish("", key, b"", channel.properties({}))
        channel.wait_for_answers(0, TIMEOUT)
        assert [channel.answer(number) for number in (1, 2)] == [False, False]
        reasons = [channel.publish_tracker.take_permanent_reason(number) for number in (1, 2, 1)]
    assert reasons == ["topic 'a/b': Topic name invalid (0x90)", None, None]


def test_many_permanent_rejections_all_keep_their_reason() -> None:
    with target(MqttServer(puback_codes={"a": 0x90})) as channel:
        properties = channel.properties({})
        numbers = [channel.publish("", "a", b"", properties) for _ in range(MAX_REASONS + 1)]
        channel.wait_for_answers(0, TIMEOUT)
        assert all(map(channel.publish_tracker.take_permanent_reason, numbers))


def test_a_missing_confirm_raises_a_timeout() -> None:
    with target(MqttServer(acks=0)) as channel:
        channel.publish("", "a", b"", channel.properties({}))
        with pytest.raises(TimeoutError, match="did not confirm"):
            channel.wait_for_answers(0, 0)
        channel.wait_for_answers(1, 0)


@pytest.mark.parametrize(
    ("settings", "headers", "retained"),
    [
        ({"retain": True}, {}, True),
        ({}, {"x-mqtt-retain": True}, True),
        ({}, {"x-mqtt-retain": ["a", "list"]}, False),
    ],
)
def test_a_message_is_retained_when_the_link_or_its_header_says_so(
    settings: dict[str, Any], headers: dict[str, Any], retained: bool
) -> None:
    server = MqttServer()
    with target(server, **settings) as channel:
        channel.publish("", "a", b"", channel.properties({"headers": headers}))
        channel.wait_for_answers(0, TIMEOUT)
    assert [(each.retain, each.properties) for each in server.received] == [(retained, b"")]


def test_an_unsupported_operation_is_named_in_the_error() -> None:
    channel, _, _ = source()
    for name in ("get", "nack"):
        with pytest.raises(exceptions.NotSupported, match=f"{name} is not supported: mqtt:// can"):
            getattr(channel, name)(1)
    with pytest.raises(AttributeError):
        _ = channel.colour
    with pytest.raises(TypeError):
        channel.properties({"colour": "red"})
