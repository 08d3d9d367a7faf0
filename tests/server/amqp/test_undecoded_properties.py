"""The broker passes properties from publishers to storage and consumers without decoding them."""

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.amqp.encoded_properties import EncodedProperties

from ...support.counting import calls
from ..pair import Client, publish_frames

SENT = Properties(headers={"trace": "a", "list": [1]}, delivery_mode=2, message_id="id")


@pytest.mark.parametrize("expiration", [None, "1000"])
@pytest.mark.parametrize(
    "arguments",
    [
        {},
        {"x-message-ttl": 1000, "x-dead-letter-exchange": "amq.fanout"},
        {"x-max-length": 10},
        {"x-max-priority": 5},
        {"x-queue-type": "quorum"},
    ],
    ids=str,
)
def test_publish_store_and_deliver_decode_nothing(tmp_path, arguments, expiration):
    sent = SENT.replace(expiration=expiration)
    with Broker(data=tmp_path, clock=ManualClock(), history=10) as broker:
        client = Client(broker).open(1)
        client.send(1, spec.QueueDeclare("q", durable=True, arguments=arguments))
        client.send(1, spec.BasicConsume("q", "c"))
        frames, output = publish_frames(1, b"", key="q", properties=sent) * 2, []

        def transfer():
            client.server.receive(frames)
            broker.sync()
            output.extend(client.server.take())

        assert "decode_properties" not in calls(transfer)
        assert b"".join(output).count(encode_properties(sent)) == 2
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        assert broker.contents.peek("q").messages[0].properties == sent


@pytest.fixture
def local(broker, client):
    """Return an in-process channel, after an AMQP client has published `SENT` to queue `q`."""
    client.declare(1, "q")
    client.feed(publish_frames(1, b"", key="q", properties=SENT))
    return broker.connect().channel()


def test_browsing_does_not_enlarge_the_queued_messages(broker, local):
    assert broker.contents.peek("q").messages[0].properties == SENT
    assert type(local.get("q").entry.message.properties) is EncodedProperties


def test_republished_properties_do_not_share_their_headers(local):
    received = local.get("q").entry.message.properties
    local.publish("", "q", b"", received)
    received.headers["list"].append(2)
    assert local.get("q").entry.message.properties == SENT


@pytest.mark.parametrize(
    ("valid", "malformed"), [(b"trace", b"trac\xff"), (b"listA", b"list?"), (b"id", b"\xffd")]
)
def test_malformed_properties_are_rejected_at_publish(client, local, valid, malformed):
    header = encode_properties(SENT).replace(valid, malformed)
    (reply,) = client.feed(publish_frames(1, b"", key="q", header=header))
    assert reply.method.reply_code == 502
    assert local.purge_queue("q") == 1
