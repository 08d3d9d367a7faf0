"""The server's side of docs/reference/amqp-extensions.md."""

import pytest

from minibroker import Properties
from minibroker.common.protocol_number import OLD_CLIENT
from minibroker.server import ServerSettings
from minibroker.server.amqp.large_headers import OMITTED_HEADERS
from minibroker.wire.amqp import decode_properties, spec
from minibroker.wire.amqp.constants import BRIDGE_SOURCE, EXTENSIONS, LARGE_FRAMES, PROTOCOL_HEADER

from ..pair import Client, extended_client, publish_frames

MIB = 1 << 20
CONSUME = spec.BasicConsume("q", "t", nowait=True)
FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}


@pytest.fixture
def local(broker):
    """Return an in-process channel that has declared the queue `q`."""
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    return channel


def fill(channel, *bodies, queue="q"):
    for body in bodies:
        channel.publish("", queue, body)


def exchange(client, channel=0, *methods):
    """Send methods, and return everything that the server sends until it is idle."""
    received = client.send(channel, *methods) + client.read()
    while more := client.read():
        received += more
    return received


def bodies(received):
    return [each.body for each in received if isinstance(each.method, spec.BasicDeliver)]


def grant(client, size):
    return bodies(exchange(client, 0, spec.ConnectionCredit(size)))


# -- Negotiation


@pytest.mark.parametrize(
    ("frame_max", "offers"),
    [
        (131_072, [131_072, MIB, MIB]),
        (8192, [8192, 8192, MIB]),
        (4 * MIB, [4 * MIB] * 3),
        (0, [0, 0, 0]),
    ],
)
def test_the_offered_frame_size_depends_on_the_kind_of_client(broker, frame_max, offers):
    settings = ServerSettings(frame_max=frame_max)
    clients = [
        Client(broker, settings),
        Client(broker, settings, capabilities=(LARGE_FRAMES,)),
        Client(broker, settings, properties={EXTENSIONS: {}}),
    ]
    assert [each.login().frame_max for each in clients] == offers


@pytest.mark.parametrize(
    "value", [True, [], *({"credit": each} for each in (-1, "1", 1.5, None, True))], ids=repr
)
def test_invalid_extensions_close_the_connection(broker, value):
    client = Client(broker, properties={EXTENSIONS: value})
    client.greet()
    close = client.ask(0, client.start_ok(), spec.ConnectionClose)
    assert close.reply_code == 502
    assert EXTENSIONS in close.reply_text


def test_the_log_asks_a_client_with_the_old_protocol_header_to_upgrade(broker):
    client = Client(broker)
    client.server.receive(b"MiniBrk\x01")
    assert client.raw() == PROTOCOL_HEADER
    assert client.server.ending
    assert dict(client.outlet.events)["login refused"]["reason"] == OLD_CLIENT


def test_the_headers_of_a_returned_message_are_shortened_to_fit(broker):
    client = extended_client(broker).open(1, frame_max=8192)
    fits_only_on_input = Properties(headers={"a": "x" * 8165})
    (returned,) = client.publish(1, b"", mandatory=True, properties=fits_only_on_input)
    assert decode_properties(returned.header)[0].headers == {OMITTED_HEADERS: 1}


# -- Credit


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
@pytest.mark.parametrize("has_backlog", [True, False])
def test_credit_is_exceeded_by_one_message_at_most(broker, local, kind, has_backlog):
    local.declare_queue(kind, durable=True, arguments={"x-queue-type": kind})
    client, sent = extended_client(broker, credit=1000).open(1), [b"%0600d" % n for n in range(5)]
    arguments = {"x-stream-offset": "first"} if kind == "stream" else {}
    start = spec.BasicQos(0, 100), spec.BasicConsume(kind, arguments=arguments)
    if has_backlog:
        fill(local, *sent, queue=kind)
    received = exchange(client, 1, *start)
    if not has_backlog:
        fill(local, *sent, queue=kind)
    assert bodies(received + exchange(client)) == sent[:2]
    assert grant(client, 200) == []
    assert grant(client, 1) == sent[2:3]
    assert grant(client, 10_000) == sent[3:]


def test_the_channels_of_a_connection_share_its_credit(broker, local):
    client = extended_client(broker, credit=1000).open(1, 2)
    client.send(1, CONSUME)
    client.send(2, CONSUME)
    fill(local, *[bytes(600)] * 5)
    assert len(bodies(exchange(client))) == 2


@pytest.mark.parametrize("fields", [{}, {"credit": 0, "a later field": 1}], ids=["default", "0"])
def test_credit_may_be_unlimited(broker, local, fields):
    fill(local, *[bytes(MIB)] * 20)
    client = extended_client(broker, **fields).open(1, frame_max=MIB)
    assert len(bodies(exchange(client, 1, CONSUME))) == 20


def test_other_consumers_get_the_messages_when_the_credit_is_used_up(broker, local):
    limited, other = extended_client(broker, credit=1).open(1), Client(broker).open(1)
    for client in limited, other:
        client.send(1, spec.BasicConsume("q", no_ack=True))
    fill(local, *[b"body"] * 10)
    assert [len(bodies(exchange(each))) for each in (limited, other)] == [1, 9]


def test_replies_gets_and_returns_neither_require_nor_use_credit(broker, local):
    fill(local, b"1", b"2" * 100, b"3")
    client = extended_client(broker, credit=1).open(1)
    assert bodies(exchange(client, 1, CONSUME)) == [b"1"]
    client.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    client.ask(1, spec.BasicGet("q"), spec.BasicGetOk)
    received = client.publish(1, bytes(100), key="nowhere", mandatory=True)
    assert [type(each.method) for each in received] == [spec.BasicReturn, spec.BasicAck]
    assert grant(client, 1) == [b"3"]


def test_closing_a_channel_without_credit_leaves_every_message_in_the_queue(broker, local):
    fill(local, b"12", b"34", b"56")
    client = extended_client(broker, credit=1).open(1)
    exchange(client, 1, CONSUME, spec.ChannelClose())
    assert grant(client, 100) == []
    assert broker.vhosts["/"].queues["q"].message_count == 3


def test_a_message_that_is_recovered_without_credit_arrives_once(broker, local):
    fill(local, b"12", b"34")
    client = extended_client(broker, credit=1).open(1)
    assert bodies(exchange(client, 1, CONSUME)) == [b"12"]
    assert bodies(exchange(client, 1, spec.BasicRecover(requeue=True))) == []
    assert grant(client, 100) == [b"12", b"34"]


def test_a_grant_requires_the_extensions_and_channel_0(broker, client):
    assert client.ask(0, spec.ConnectionCredit(1), spec.ConnectionClose).reply_code == 504
    (received,) = extended_client(broker).open(1).send(1, spec.ConnectionCredit(1))
    assert received.method.reply_code == 503


# -- Returned rejections


@pytest.mark.parametrize("fields", [{}, {"returns_rejected": False}, {"returns_rejected": True}])
def test_a_rejected_message_is_returned_only_on_request(broker, fields):
    client = extended_client(broker, **fields).open(1)
    client.declare(1, "full", arguments=FULL)
    received = [(each.method, each.body) for each in client.publish(1, b"body", key="full")]
    returned = spec.BasicReturn(406, "PRECONDITION_FAILED", "", "full")
    assert received == ([(returned, b"body")] if fields.get("returns_rejected") else [])


def test_in_confirm_mode_a_rejected_message_is_nacked_and_not_returned(broker):
    client = extended_client(broker, returns_rejected=True).open(1)
    client.declare(1, "full", arguments=FULL)
    client.send(1, spec.ConfirmSelect())
    assert [type(each.method) for each in client.publish(1, b"", key="full")] == [spec.BasicNack]


def test_with_returned_rejections_an_empty_commit_waits_for_earlier_writes(make_broker, tmp_path):
    broker = make_broker(data=tmp_path / "data")
    client = extended_client(broker, returns_rejected=True).open(1, 2)
    client.declare(1, "q")
    client.feed(publish_frames(1, b"body", key="q", properties=Properties(delivery_mode=2)))
    broker.write_out()
    client.ask(2, spec.TxSelect(), spec.TxSelectOk)
    assert client.send(2, spec.TxCommit()) == []
    broker.sync()
    assert [each.method for each in client.read()] == [spec.TxCommitOk()]


# -- Bridge entries


def bridge(broker):
    return Client(broker, properties={EXTENSIONS: {}, BRIDGE_SOURCE: True}).open(1, 2)


def entries(received):
    return [each for each in received if isinstance(each.method, spec.BridgeEntry)]


@pytest.mark.parametrize("properties", [{EXTENSIONS: {}}, {BRIDGE_SOURCE: True}], ids=repr)
def test_entries_require_both_the_extensions_and_a_bridge_source(broker, local, properties):
    fill(local, b"1")
    received = Client(broker, properties=properties).open(1).send(1, CONSUME)
    assert [type(each.method) for each in received] == [spec.BasicDeliver]


def test_one_entry_describes_consecutive_deliveries(broker, local):
    arguments = {"x-message-ttl": 5000, "x-max-priority": 3}
    local.declare_queue("p", durable=True, arguments=arguments)
    for body in b"1", b"2":
        local.publish("", "p", body, Properties(priority=2))
    entry, *rest = bridge(broker).send(1, spec.BasicConsume("p", nowait=True))
    info = entry.method.info
    assert (info["level"], info["queue_ttl"], info["epoch"]) == (2, 5000, "")
    assert info["expires"] - info["sent"] == 5000
    assert [each.body for each in rest] == [b"1", b"2"]


def test_an_entry_is_sent_again_when_a_field_changes(broker, local, clock):
    client = bridge(broker)
    fill(local, b"1")
    (first,) = entries(client.send(1, CONSUME))
    clock.advance(1)
    fill(local, b"2")
    (later,) = entries(client.read())
    assert later.method.info == {**first.method.info, "sent": first.method.info["sent"] + 1000}
    entry, delivery = client.send(1, spec.BasicReject(1, requeue=True))
    sequence_number = entry.method.info["seq_offset"] + delivery.method.delivery_tag
    assert sequence_number == first.method.info["seq_offset"] + 1


def test_another_or_a_reopened_channel_gets_its_own_entry(broker, local):
    client = bridge(broker)
    fill(local, b"1")
    received = []
    for number in 1, 1, 2:
        received += entries(client.send(number, CONSUME))
        client.send(number, spec.ChannelClose(), spec.ChannelOpen())
    assert [each.channel for each in received] == [1, 1, 2]
    assert received[0].method == received[1].method == received[2].method
