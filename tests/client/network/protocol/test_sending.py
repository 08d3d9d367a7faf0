"""The client's AMQP 0-9-1 output: the handshake and publishes."""

from __future__ import annotations

from contextlib import nullcontext
from math import inf, nan
from typing import Any

import pytest

from minibroker import Broker
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import PROTOCOL_HEADER
from minibroker.wire.amqp.frames import method_frame
from minibroker.wire.typed_values import Float
from minibroker_client.exceptions import NotImplementedByBroker
from minibroker_client.network.protocol.connection import FRAME_MAX, FRAME_MAX_IF_UNLIMITED
from minibroker_client.network.protocol.deliveries import CACHE_SIZE
from minibroker_client.network.protocol.login import client_properties, sasl_response
from minibroker_client.transport.base import Address, Listener

from .pair import Pair


def test_the_protocol_header_comes_first(broker: Broker) -> None:
    assert Pair(broker).take() == PROTOCOL_HEADER


def test_each_mechanism_has_its_sasl_response() -> None:
    plain = Address("amqp", userid="me", password="pw")
    assert sasl_response(plain) == ("PLAIN", b"\0me\0pw")
    assert sasl_response(Address("amqp")) == ("PLAIN", b"\0guest\0guest")
    external = Address("amqp", options={"login_method": "EXTERNAL"})
    assert sasl_response(external) == ("EXTERNAL", b"")
    _, table = sasl_response(Address("amqp", options={"login_method": "AMQPLAIN"}))
    assert b"LOGIN" in table


def test_the_client_announces_its_capabilities() -> None:
    capabilities = client_properties(Address("amqp"))["capabilities"]
    assert capabilities["authentication_failure_close"]
    assert "connection_name" not in client_properties(Address("amqp"))


def test_the_clients_limits_apply_if_the_broker_has_none(broker: Broker) -> None:
    pair = Pair(broker)
    pair.client.receive(method_frame(0, spec.ConnectionStart()))
    pair.client.receive(method_frame(0, spec.ConnectionTune(0, 0, 0)))
    assert pair.client.channel_max == 0xFFFF
    assert pair.client.heartbeat == 0
    assert FRAME_MAX_IF_UNLIMITED.to_bytes(4, "big") in pair.take()


def test_a_sasl_challenge_is_not_supported(broker: Broker) -> None:
    pair = Pair(broker)
    pair.client.receive(method_frame(0, spec.ConnectionSecure(b"?")))
    with pytest.raises(NotImplementedByBroker, match="challenge for login method PLAIN"):
        pair.client.opened.result()


def test_publish_prefixes_are_cached_and_a_full_cache_is_cleared(broker: Broker) -> None:
    pair = Pair(broker).open()
    channel: Any = pair.channel()
    record = channel.properties({})
    for number in range(CACHE_SIZE + 5):
        channel.publish("", str(number), b"", record)
    assert len(channel._encoder._prefixes) <= CACHE_SIZE


def test_properties_that_exceed_a_frame_are_rejected_before_sending(broker: Broker) -> None:
    pair = Pair(broker).open()
    channel = pair.channel()
    most = FRAME_MAX - 8 - 12 - 2 - 4 - 2 - 5  # frame, header, flags, table, name, text
    pair.publish(channel, b"", properties={"headers": {"a": "x" * most}})
    with pytest.raises(ValueError, match="headers"):
        pair.publish(channel, b"", properties={"headers": {"a": "x" * (most + 1)}})
    channel.call(spec.BasicQos(0, 1))


@pytest.mark.parametrize("value", [nan, -nan, inf, -inf, Float(nan), [1, {"b": [inf]}]], ids=repr)
def test_nan_and_infinity_are_rejected_only_for_rabbitmq(broker: Broker, value: Any) -> None:
    pair = Pair(broker).open()
    channel = pair.channel()
    channel.properties({"headers": {"a": value}})
    pair = Pair(broker)
    pair.client.receive(method_frame(0, spec.ConnectionStart(0, 9, {"platform": "Erlang/OTP 27"})))
    channel = pair.client.channel_type(pair.client, 1, Listener())
    channel.properties({"headers": {"a": [-1, 1.7e308, b"d\x7f\xf8"]}})
    with pytest.raises(ValueError, match="header 'a'"):
        channel.properties({"headers": {"fine": 1.0, "a": value}})


@pytest.mark.parametrize("fields", [("", "", False), ("é", "k" * 255, True)])
def test_a_publish_starts_with_the_generic_method_frame(broker: Broker, fields) -> None:
    pair = Pair(broker).open()
    method = spec.BasicPublish(*fields)
    channel = pair.channel()
    channel.publish(*fields[:2], b"", channel.properties({}), method.mandatory)
    assert pair.take().startswith(method_frame(1, method))


def test_a_concurrent_publish_does_not_change_the_route(broker, pair, channel):
    channel.call(spec.QueueDeclare("other"))

    class Meanwhile(nullcontext):
        def __enter__(self):
            pair.client.guard = nullcontext()
            pair.publish(channel, b"2", routing_key="other")
            pair.run_until_idle()

    pair.client.guard = Meanwhile()
    pair.publish(channel, b"1")
    pair.run_until_idle()
    assert [broker.vhosts["/"].queues[name].message_count for name in ("q", "other")] == [1, 1]
