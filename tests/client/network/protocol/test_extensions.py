"""The client's side of docs/reference/amqp-extensions.md."""

import pytest

from minibroker import Properties
from minibroker.common.protocol_number import PROTOCOL_KEY, PROTOCOL_NUMBER
from minibroker.jobs.features import FEATURES
from minibroker.server import ServerSettings
from minibroker.server.amqp.large_headers import OMITTED_HEADERS
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import BRIDGE_SOURCE
from minibroker.wire.amqp.frames import content_frames, method_frame
from minibroker_client.exceptions import NotFound, NotImplementedByBroker
from minibroker_client.network.protocol.deliveries import SourceInfo

from .pair import Pair

MIB = 1 << 20
CREDIT = 1000
BODIES = [b"%0300d" % number for number in range(20)]


@pytest.fixture
def pair(broker):
    return Pair(broker, "minibroker", options={"credit": CREDIT}).open()


def delivery(consumer, body, frame_max=MIB):
    method = spec.BasicDeliver(consumer, 1, False, "", "q")
    return b"".join(content_frames(1, method, b"\0\0", body, frame_max))


@pytest.mark.parametrize(
    ("properties", "text"),
    [
        ({"product": "RabbitMQ", "version": "4.1"}, "RabbitMQ 4.1, not MiniBroker. Use an amqp://"),
        ({FEATURES: ""}, "the broker runs an older release"),
        ({FEATURES: "", PROTOCOL_KEY: PROTOCOL_NUMBER - 1}, "the broker runs an older release"),
        ({FEATURES: "", PROTOCOL_KEY: PROTOCOL_NUMBER + 1}, "this client runs an older release"),
    ],
)
def test_an_unsuitable_server_is_named_before_the_login(broker, properties, text):
    pair = Pair(broker, "minibroker")
    pair.client.receive(method_frame(0, spec.ConnectionStart(0, 9, properties)))
    with pytest.raises(NotImplementedByBroker, match=text):
        pair.client.opened.result()
    assert b"guest" not in pair.take()


@pytest.mark.parametrize(
    ("scheme", "configured", "negotiated"),
    [
        ("amqp", 131_072, MIB),
        ("amqp", 8192, 8192),
        ("amqp", 4 * MIB, 4 * MIB),
        ("minibroker", 8192, MIB),
        ("minibroker", 4 * MIB, 4 * MIB),
        ("minibroker", 0, 16 * MIB),
    ],
)
def test_the_client_negotiates_large_frames(broker, scheme, configured, negotiated):
    pair = Pair(broker, scheme, ServerSettings(frame_max=configured)).open()
    assert pair.client.frame_max == pair.server.frame_max == negotiated


def test_properties_that_were_encoded_for_minibroker_urls_are_too_large_on_amqp(broker, channel):
    record = channel.properties({"headers": {"a": "x" * 200_000}})
    assert record.encoded
    with pytest.raises(ValueError, match="only 131052 fit in a frame"):
        Pair(broker).open().channel().publish("", "q", b"", record)


def test_a_delivery_whose_headers_exceed_a_frame_arrives_without_them(broker, pair, channel):
    headers = {"large": "x" * MIB, "small": 1}
    broker.connect().channel().publish("", "q", b"body", Properties(headers=headers))
    channel.consume("q", pair.deliveries.append)
    assert pair.drain() == [b"body"]
    assert pair.deliveries[0].properties.headers == {"small": 1, OMITTED_HEADERS: 1}


def test_a_larger_frame_max_lets_larger_headers_arrive_intact(broker):
    pair = Pair(broker, "minibroker", ServerSettings(frame_max=4 * MIB)).open()
    channel, headers = pair.channel(), {"large": "x" * 2 * MIB}
    channel.consume(channel.call(spec.QueueDeclare("q")).queue, pair.deliveries.append)
    channel.publish("", "q", b"body", channel.properties({"headers": headers}))
    assert pair.drain() == [b"body"]
    assert pair.deliveries[0].properties.headers == headers


def test_credit_limits_the_inbox_and_is_granted_as_deliveries_are_consumed(pair, channel):
    channel.consume("q", pair.deliveries.append, no_ack=True)
    pair.publish(channel, *BODIES)
    pair.run_until_idle()
    assert len(pair.client.inbox) == 4
    assert pair.drain() == BODIES


def test_a_credit_of_0_is_unlimited(broker):
    pair = Pair(broker, "minibroker", options={"credit": 0}).open()
    channel = pair.channel()
    channel.consume(channel.call(spec.QueueDeclare("q")).queue, pair.deliveries.append)
    pair.publish(channel, *BODIES)
    pair.run_until_idle()
    assert len(pair.client.inbox) == len(BODIES)


def cancel(channel):
    channel.cancel("t")


def recover(channel):
    channel.call(spec.BasicRecover(requeue=True))


def close(channel):
    channel.close()


def cause_channel_error(channel):
    with pytest.raises(NotFound):
        channel.get("missing")


def delete_queue(channel):
    channel.call(spec.QueueDelete("q"))


@pytest.mark.parametrize("end", [cancel, recover, close, cause_channel_error, delete_queue])
@pytest.mark.parametrize("no_ack", [False, True])
@pytest.mark.parametrize("has_arrived", [False, True])
def test_prefetched_deliveries_never_leak_credit(pair, channel, end, no_ack, has_arrived):
    pair.publish(channel, *BODIES)
    channel.consume("q", pair.deliveries.append, tag="t", no_ack=no_ack)
    if has_arrived:
        pair.run_until_idle()
    end(channel)
    pair.drain()
    assert pair.server.deliveries.credit + pair.client._taken == CREDIT
    assert pair.server.deliveries.credit > CREDIT / 2


@pytest.mark.parametrize("frame_max", [MIB, 64], ids=["one frame", "many frames"])
def test_a_delivery_for_an_unknown_consumer_returns_its_credit(pair, channel, frame_max):
    pair.client.receive(delivery("nobody", bytes(600), frame_max))
    assert pair.take() == method_frame(0, spec.ConnectionCredit(600))


def test_a_bridges_deliveries_have_the_entry_of_their_own_channel(broker):
    pair = Pair(broker, "minibroker", options={"client_properties": {BRIDGE_SOURCE: True}}).open()
    channels = {ttl: pair.channel() for ttl in (1000, 2000)}
    for ttl, channel in channels.items():
        channel.call(spec.QueueDeclare(str(ttl), arguments={"x-message-ttl": ttl * 100}))
        channel.consume(str(ttl), pair.deliveries.append)
    for ttl in 1000, 2000, 1000:
        pair.publish(channels[ttl], b"", routing_key=str(ttl))
    pair.drain()
    assert [each.info.queue_ttl for each in pair.deliveries] == [100_000, 200_000, 100_000]


@pytest.mark.parametrize("frame_max", [MIB, 64], ids=["one frame", "many frames"])
def test_unknown_fields_of_an_entry_are_ignored(pair, channel, frame_max):
    channel.consume("q", pair.deliveries.append, tag="t")
    info = SourceInfo(1000, 7, "epoch", None, 2000, 1000)
    entry = spec.BridgeEntry({**info._asdict(), "a later field": 1})
    pair.client.receive(method_frame(1, entry) + delivery("t", bytes(100), frame_max))
    assert [each.info for each in pair.client.inbox] == [info]
