"""Acks and confirms of MQTT, as the ends of a link see them."""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker.wire.mqtt import Publish
from minibroker_client import exceptions
from minibroker_client.bridge.mqtt.adapter import SourceChannel, TargetChannel
from minibroker_client.bridge.mqtt.settings import Settings


class FakeClient:
    """What a channel asks of its client, written down."""

    where = "mqtt://here/"
    is_mqtt5 = True
    closed = False

    def __init__(self) -> None:
        self.messages: deque[Any] = deque()
        self.answers: deque[tuple[int, bool, str]] = deque()
        self.done: list[tuple[Any, ...]] = []

    def subscribe(self, topic_filter: str, patience: float | None) -> None:
        self.done.append(("subscribe", topic_filter))

    def ack(self, number: int) -> None:
        self.done.append(("ack", number))

    def publish(self, number: int, topic: str, body: bytes, retain: bool, fields: Any) -> None:
        self.done.append(("publish", number, topic, body, retain, fields))

    def pump(self, seconds: float) -> bool:
        return False


def message(identifier: int) -> Publish:
    return Publish("a/b", b"x", int(identifier > 0), False, identifier)


def source() -> tuple[SourceChannel, FakeClient, list[Any]]:
    client: Any = FakeClient()
    channel = SourceChannel(client, Settings(side="from", client_id="c", topic_filter="a/#"))
    inbox: list[Any] = []
    client.messages.append(message(7))  # some come before the answer to the subscription
    channel.consume("a/#", inbox.append)
    return channel, client, inbox


def target(**settings: Any) -> tuple[TargetChannel, FakeClient]:
    client: Any = FakeClient()
    return TargetChannel(client, Settings(side="to", client_id="", **settings)), client


def test_acks_go_in_the_order_of_arrival_and_not_for_what_comes_at_most_once() -> None:
    channel, client, inbox = source()
    client.messages.extend([message(8), message(0), message(9)])
    channel.look()
    assert [each.tag for each in inbox] == [1, 2, 3, 4]
    assert inbox[0].message.routing_key == "a.b"
    channel.ack(3, True)
    channel.ack(4, True)
    assert client.done == [("subscribe", "a/#"), ("ack", 7), ("ack", 8), ("ack", 9)]
    assert channel.highest_tag == 4


def test_what_tells_equal_messages_apart_is_the_packet_identifier() -> None:
    channel, client, inbox = source()
    client.messages.extend([message(7), message(8), message(0), message(0)])
    channel.look()
    first, again, other, *lost = [each.seq for each in inbox]
    assert first == again != other
    assert len({first, other, *lost}) == 4


def test_how_many_wait_at_the_server_is_not_known() -> None:
    channel, _, _ = source()
    assert channel.call(QueueDeclare("a/#", passive=True)) == ("a/#", 0, 0)
    with pytest.raises(exceptions.NotSupported, match="no queues"):
        channel.call(QueueDeclare("a/#"))


def test_a_publish_is_confirmed_or_refused_by_its_number() -> None:
    channel, client = target(prefix="p")
    properties = channel.properties({"content_type": "t"})
    assert [channel.publish("", "a.b", b"x", properties) for _ in range(3)] == [1, 2, 3]
    assert client.done[0] == ("publish", 1, "p/a/b", b"x", False, {"content_type": "t"})
    client.answers.extend([(1, True, ""), (2, False, ""), (3, True, "")])
    assert channel.unconfirmed == 3
    channel.wait_for_answers(0, 1)
    assert [channel.answer(number) for number in (1, 2, 3, 1)] == [True, False, True, None]


def test_what_is_refused_for_good_is_told_once_with_topic_and_reason() -> None:
    channel, client = target()
    for key in ("a.b", "full"):
        channel.publish("", key, b"", channel.properties({}))
    client.answers.extend([(1, False, "Not authorized (0x87)"), (2, False, "")])
    channel.wait_for_answers(0, 1)
    assert [channel.answer(number) for number in (1, 2)] == [False, False]
    said = [channel.refusal(number) for number in (1, 2, 1)]
    assert said == ["topic 'a/b': Not authorized (0x87)", None, None]


def test_an_answer_that_does_not_come_is_told() -> None:
    channel, _ = target()
    channel.publish("", "a", b"", channel.properties({}))
    with pytest.raises(TimeoutError, match="does not confirm"):
        channel.wait_for_answers(0, 0)
    channel.wait_for_answers(1, 0)


def test_a_message_is_retained_when_the_link_or_its_header_says_so() -> None:
    for settings, headers in (({"retain": True}, {}), ({}, {"x-mqtt-retain": True})):
        channel, client = target(**settings)
        channel.publish("", "a", b"", channel.properties({"headers": headers}))
        assert client.done == [("publish", 1, "a", b"", True, {})]


def test_what_mqtt_cannot_do_is_refused_by_its_name() -> None:
    channel, _ = target()
    for name in ("get", "nack"):
        with pytest.raises(exceptions.NotSupported, match=f"no {name} here: mqtt:// is an end"):
            getattr(channel, name)
    with pytest.raises(AttributeError):
        _ = channel.colour
    with pytest.raises(TypeError):
        channel.properties({"colour": "red"})
