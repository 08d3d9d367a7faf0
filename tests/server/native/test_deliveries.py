"""Delivery frames and credit in the native protocol."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.server import ServerSettings
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.native import ACK, CREDIT, DELIVER, METHOD, PART, pack_properties
from minibroker.wire.typed_values import Short

from ..pair import Client
from .native_pair import NativeClient, Payload

if TYPE_CHECKING:
    from minibroker import Broker


def bodies(received: list[Payload]) -> list[bytes]:
    """Return the bodies of the deliveries, in order."""
    return [
        item for payload in received if payload[0] == DELIVER for item in payload[4]
        if isinstance(item, bytes)
    ]  # fmt: skip


def test_deliveries_of_one_iteration_are_one_frame(native: NativeClient) -> None:
    native.publish(1, b"1", b"2", b"3")
    received = native.send_method(1, spec.BasicConsume("q", "t"))
    assert received[-1] == [DELIVER, 1, "t", 1, [["", "q", b"", False], b"1", b"2", b"3"]]


def test_a_changed_route_or_redelivered_flag_adds_a_route_item(native: NativeClient) -> None:
    packed = pack_properties(Properties(type="x"))
    native.publish(1, b"1")
    native.send_method(1, spec.BasicGet("q"))
    native.send_method(1, spec.BasicReject(1, requeue=True))
    native.publish(1, b"2", properties=packed)
    received = native.send_method(1, spec.BasicConsume("q", "t"))
    assert received[-1] == [
        DELIVER, 1, "t", 2, [["", "q", b"", True], b"1", ["", "q", packed, False], b"2"],
    ]  # fmt: skip


@pytest.mark.parametrize("login", [{}, {"cluster_id": True}])
def test_a_cluster_id_is_sent_only_to_clients_that_accept_it(
    broker: Broker, login: dict[str, bool]
) -> None:
    client = NativeClient(broker).open(1, **login)
    client.declare()
    published = pack_properties(Properties(type="x", cluster_id="east"))
    expected = published if login else pack_properties(Properties(type="x"))
    client.publish(1, b"1", b"2", properties=published)
    assert client.send_method(1, spec.BasicGet("q"))[-1][4] == ["", "q", expected, False]
    assert client.send_method(1, spec.BasicConsume("q", "t"))[-1][4][0] == [
        "",
        "q",
        expected,
        False,
    ]


def test_consumers_have_frames_of_their_own(native: NativeClient) -> None:
    native.send_method(1, spec.BasicConsume("q", "a"))
    native.send_method(1, spec.BasicConsume("q", "b"))
    received = native.publish(1, b"1", b"2", b"3")
    assert [(each[2], each[3]) for each in received] == [("a", 1), ("b", 2), ("a", 3)]


def test_a_frame_does_not_exceed_the_negotiated_size(broker: Broker) -> None:
    client = NativeClient(broker, ServerSettings(native_frame_max=8192)).open(1)
    client.declare()
    client.publish(1, *[bytes(1000)] * 3)
    client.publish(1, *[bytes(3000)] * 2)
    client.publish(1, *[bytes(10)] * 500)
    client.reader.limit = 8192
    received = client.send_method(1, spec.BasicConsume("q", "t", no_ack=True))
    assert len(bodies(received)) == 505


def test_routes_that_fill_a_frame_begin_another(broker: Broker) -> None:
    client = NativeClient(broker, ServerSettings(native_frame_max=8192)).open(1)
    client.declare()
    for number in range(20):
        packed = pack_properties(Properties(headers={"h": "x" * 1500, "n": number}))
        client.publish(1, b"%d" % number, properties=packed)
    client.reader.limit = 8192
    received = client.send_method(1, spec.BasicConsume("q", "t", no_ack=True))
    assert bodies(received) == [b"%d" % number for number in range(20)]
    tags = [payload[3] for payload in received if payload[0] == DELIVER]
    assert tags == sorted(set(tags))


@pytest.mark.parametrize("size", [7168, 7169, 30_000])
def test_a_large_body_comes_in_parts(broker: Broker, size: int) -> None:
    client = NativeClient(broker, ServerSettings(native_frame_max=8192)).open(1)
    client.declare()
    broker.connect().channel().publish("", "q", b"before")
    broker.connect().channel().publish("", "q", bytes(size))
    broker.connect().channel().publish("", "q", b"after")
    client.reader.limit = 8192
    received = client.send_method(1, spec.BasicConsume("q", "t", no_ack=True))
    parts = [payload[2] for payload in received if payload[0] == PART]
    if size > 7168:
        assert b"".join(parts) == bytes(size)
        assert bodies(received) == [b"before", b"after"]
    else:
        assert bodies(received) == [b"before", bytes(size), b"after"]


def test_a_large_returned_body_is_sent_in_parts(broker: Broker) -> None:
    client = NativeClient(broker, ServerSettings(native_frame_max=8192)).open(1)
    client.send([5, 1, [["", "nowhere", b"", True], 20_000]])
    received = client.send(*[[PART, 1, bytes(4000)]] * 5)
    assert received[0][:3] == [8, 1, 312]
    assert received[0][-1] == 20_000
    assert b"".join(each[2] for each in received[1:]) == bytes(20_000)


def test_without_credit_replies_are_sent_but_deliveries_are_not(broker: Broker) -> None:
    client = NativeClient(broker).open(1, credit=10)
    client.declare()
    received = client.send_method(1, spec.BasicConsume("q", "t", no_ack=True))
    assert received == [[METHOD, 1, spec.BasicConsumeOk("t")]]
    client.ask(1, spec.ConfirmSelect())
    received = client.publish(1, b"123456", b"123456", b"123456") + client.settle()
    assert bodies(received) == [b"123456", b"123456"]
    assert [METHOD, 1, spec.BasicAck(3, multiple=True)] in received
    assert bodies(client.send([CREDIT, 0, 1])) == []
    assert bodies(client.send([CREDIT, 0, 2]) + client.settle()) == [b"123456"]


def test_a_consumer_that_grants_no_credit_uses_bounded_memory(broker: Broker) -> None:
    client = NativeClient(broker).open(1, credit=1000)
    client.declare()
    client.send_method(1, spec.BasicConsume("q", "t", no_ack=True))
    publisher = NativeClient(broker).open(1)
    got = 0
    for _ in range(50):
        publisher.publish(1, *[bytes(100)] * 20)
        got += len(bodies(client.read()))
    assert got == 10
    held = len(client.server.deliveries.held) + len(client.server.model.delivery_queue)  # type: ignore[union-attr]  # open
    assert held <= 20
    assert publisher.ready() + held + got == 1000


def test_deliveries_waiting_for_credit_are_requeued_when_the_channel_closes(broker: Broker) -> None:
    client = NativeClient(broker).open(1, 2, credit=1)
    client.declare()
    client.publish(2, b"12", b"34", b"56")
    client.send_method(1, spec.BasicConsume("q", "t"))
    assert client.ready("q", 2) == 0 or client.ready("q", 2) == 2
    client.ask(1, spec.ChannelClose(200, "", 0, 0))
    assert client.ready("q", 2) == 3
    assert bodies(client.send([CREDIT, 0, 100])) == []


def test_a_delivery_recovered_while_waiting_for_credit_arrives_once(broker: Broker) -> None:
    client = NativeClient(broker).open(1, credit=1)
    client.declare()
    client.send_method(1, spec.BasicConsume("q", "t"))
    assert bodies(client.publish(1, b"12", b"34")) == [b"12"]
    received = client.send_method(1, spec.BasicRecover(requeue=True))
    received += client.send([CREDIT, 0, 100]) + client.settle()
    assert sorted(bodies(received)) == [b"12", b"34"]
    tags = [payload[3] + index for payload in received if payload[0] == DELIVER
            for index, _ in enumerate(bodies([payload]))]  # fmt: skip
    assert client.send([ACK, 1, [min(tags), max(tags)]]) == []


def test_a_message_goes_from_an_amqp_client_to_a_native_one_and_back(broker: Broker) -> None:
    amqp = Client(broker).open(1)
    native = NativeClient(broker).open(1)
    native.declare()
    native.declare("back")
    header = encode_properties(Properties(headers={"n": Short(5)}, priority=1))
    amqp.publish(1, b"x", key="q", header=header)
    [[_, _, _, _, route, body]] = native.send_method(1, spec.BasicGet("q", no_ack=True))
    native.publish(1, body, key="back", properties=route[2])
    [received] = amqp.send(1, spec.BasicGet("back", no_ack=True))
    assert (received.header, received.body) == (header, b"x")


def test_an_unencodable_delivery_is_dropped_and_logged(
    native: NativeClient, broker: Broker
) -> None:
    channel = broker.connect().channel()
    native.send_method(1, spec.BasicConsume("q", "t"))
    odd = Properties(message_id="\ud800")
    odd.checked = True  # simulates a change after validation
    channel.publish("", "q", b"1")
    channel.publish("", "q", b"odd", odd)
    channel.publish("", "q", b"2")
    assert bodies(native.read()) == [b"1", b"2"]
    assert [event for event, _ in native.outlet.events if event == "dropped"] == ["dropped"]


def test_a_queue_that_is_deleted_cancels_its_consumer(native: NativeClient) -> None:
    native.send_method(1, spec.BasicConsume("q", "t"))
    received = native.send_method(1, spec.QueueDelete("q"))
    assert [METHOD, 1, spec.BasicCancel("t", nowait=True)] in received
