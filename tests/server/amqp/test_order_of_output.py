"""The order of deliveries, returns, confirms and cancels, and the limit on pending output."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.errors import NotFound
from minibroker.events import ChannelClosed, Confirmed
from minibroker.server.protocol import DELIVERY_WINDOW
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from ...support.invariants import check_invariants
from ...support.raw_client import Received
from ..pair import Client, publish_frames

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker


def method_names(received: list[Received]) -> list[str]:
    return [type(each.method).__name__ for each in received]


# -- Order


@pytest.mark.semantics(63)
def test_a_message_is_returned_before_it_is_confirmed(client: Client) -> None:
    client.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    properties = Properties(priority=5)
    received = client.publish(1, b"back", key="nowhere", mandatory=True, properties=properties)
    assert received == [
        Received(1, spec.BasicReturn(312, "NO_ROUTE", "", "nowhere"), b"\x08\x00\x05", b"back"),
        Received(1, spec.BasicAck(1)),
    ]


@pytest.mark.semantics(63)
def test_returns_between_confirmed_messages_keep_their_order(client: Client) -> None:
    client.declare(1, "q")
    client.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    good = publish_frames(1, b"m", key="q", mandatory=True)
    lost = publish_frames(1, b"m", key="nowhere", mandatory=True)
    received = client.feed(good + lost + good + lost)
    assert method_names(received) == ["BasicReturn", "BasicReturn", "BasicAck"]
    assert received[-1].method == spec.BasicAck(4, multiple=True)


def test_consume_ok_comes_before_the_deliveries(client: Client) -> None:
    client.declare(1, "q")
    client.feed(publish_frames(1, b"m", key="q") * 3)
    received = client.send(1, spec.BasicConsume("q", "t"))
    assert method_names(received) == ["BasicConsumeOk", *["BasicDeliver"] * 3]


@pytest.mark.parametrize(
    "method",
    [
        spec.BasicCancel("t"),
        spec.QueueDeclare("q", passive=True),
        spec.ChannelClose(),
        spec.BasicGet("q"),
        spec.BasicRecover(requeue=True),
        spec.BasicQos(),
    ],
    ids=lambda each: type(each).__name__,
)
def test_earlier_deliveries_precede_a_reply(client: Client, method: object) -> None:
    client.declare(1, "q")
    client.send(1, spec.BasicConsume("q", "t"))
    received = client.feed(publish_frames(1, b"m", key="q") + method_frame(1, method))  # type: ignore[arg-type]  # a method
    assert method_names(received)[0] == "BasicDeliver"
    assert method_names(received)[1].startswith(type(method).__name__)


def test_earlier_deliveries_precede_channel_close(client: Client) -> None:
    client.declare(1, "q")
    client.send(1, spec.BasicConsume("q", "t", no_ack=True))
    data = publish_frames(1, b"m", key="q") + publish_frames(1, b"m", exchange="nowhere")
    assert method_names(client.feed(data)) == ["BasicDeliver", "ChannelClose"]


# -- Confirms


@pytest.mark.semantics(64)
def test_a_full_queue_causes_a_nack(client: Client) -> None:
    arguments = {"x-max-length": 2, "x-overflow": "reject-publish"}
    client.declare(1, "q", arguments=arguments)
    client.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    received = client.feed(publish_frames(1, b"m", key="q") * 4)
    assert received == [
        Received(1, spec.BasicAck(2, multiple=True)),
        Received(1, spec.BasicNack(3, multiple=False, requeue=False)),
        Received(1, spec.BasicNack(4, multiple=False, requeue=False)),
    ]


@pytest.mark.semantics(65)
def test_each_channel_has_its_own_confirms(broker: Broker) -> None:
    client = Client(broker).open(1, 2, 3)
    client.declare(1, "q")
    for channel in (1, 2):
        client.ask(channel, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    received = client.feed(
        b"".join(publish_frames(number, b"m", key="q") for number in (1, 2, 3, 1))
    )
    assert sorted(received, key=lambda each: each.channel) == [
        Received(1, spec.BasicAck(2, multiple=True)), Received(2, spec.BasicAck(1)),
    ]  # fmt: skip


def test_confirms_of_a_closed_channel_are_not_sent_to_its_successor(
    client: Client,
) -> None:
    client.declare(1, "q")
    client.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    received = client.feed(
        publish_frames(1, b"m", key="q")
        + method_frame(1, spec.ChannelClose())
        + method_frame(1, spec.ChannelOpen())
        + publish_frames(1, b"m", key="q")
    )
    assert method_names(received)[-2:] == ["ChannelCloseOk", "ChannelOpenOk"]
    assert method_names(received)[:-2] in ([], ["BasicAck"])


@pytest.mark.semantics(62)
def test_with_a_data_directory_a_confirm_waits_for_the_disk(
    make_broker: Callable[..., Broker], tmp_path: object
) -> None:
    broker = make_broker(data=str(tmp_path))
    client = Client(broker).open(1)
    client.declare(1, "q")
    client.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    persistent = publish_frames(1, b"m", key="q", properties=Properties(delivery_mode=2))
    transient = publish_frames(1, b"m", key="q")
    assert client.feed(persistent * 2 + transient + persistent) == [Received(1, spec.BasicAck(3))]
    woken = client.outlet.wakeups
    broker.sync()
    assert client.outlet.wakeups == woken + 1
    assert client.read() == [Received(1, spec.BasicAck(4, multiple=True))]


@pytest.mark.parametrize("again", [True, False])
def test_a_commit_after_a_channel_closed_confirms_nothing_to_its_successor(
    make_broker: Callable[..., Broker], tmp_path: object, again: bool
) -> None:
    broker = make_broker(data=str(tmp_path))
    client = Client(broker).open(1)
    client.declare(1, "q")
    client.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
    persistent = publish_frames(1, b"m", key="q", properties=Properties(delivery_mode=2))
    assert client.feed(persistent) == []
    client.ask(1, spec.ChannelClose(), spec.ChannelCloseOk)
    if again:
        client.ask(1, spec.ChannelOpen(), spec.ChannelOpenOk)
    broker.sync()
    assert client.read() == []


@pytest.mark.parametrize("again", [True, False])
def test_events_of_a_closed_channel_are_dropped(client: Client, again: bool) -> None:
    gone = client.server.channels[1].model
    client.ask(1, spec.ChannelClose(), spec.ChannelCloseOk)
    if again:
        client.ask(1, spec.ChannelOpen(), spec.ChannelOpenOk)
    gone.connection._send(Confirmed(gone, 1, False, True))
    gone.connection._send(ChannelClosed(gone, NotFound("no more")))
    assert client.read() == []


# -- Unencodable messages

UNENCODABLE = [
    Properties(headers={"n": 2**70}),
    Properties(headers={"n": object()}),  # type: ignore[dict-item]  # invalid on purpose
    Properties(content_type="a" * 256),
    Properties(priority=700),
]


@pytest.mark.parametrize("properties", UNENCODABLE)
@pytest.mark.parametrize("no_ack", [True, False])
def test_an_unencodable_delivery_is_dropped_and_logged(
    broker: Broker, client: Client, properties: Properties, no_ack: bool
) -> None:
    client.declare(1, "q")
    client.ask(1, spec.BasicQos(0, 1), spec.BasicQosOk)
    client.ask(1, spec.BasicConsume("q", "t", no_ack=no_ack), spec.BasicConsumeOk)
    channel = broker.connect().channel()
    properties.checked = True  # simulates a change after validation
    channel.publish("", "q", b"no", properties)
    channel.publish("", "q", b"yes")
    received = [*client.read(), *client.read()]
    assert [each.body for each in received] == [b"yes"]
    assert [event for event, _ in client.outlet.events] == ["connected", "dropped"]
    assert broker.vhosts["/"].queues["q"].message_count == 0


@pytest.mark.parametrize("properties", UNENCODABLE)
def test_get_never_delivers_an_unencodable_message(
    broker: Broker, client: Client, properties: Properties
) -> None:
    client.declare(1, "q")
    properties.checked = True  # simulates a change after validation
    broker.connect().channel().publish("", "q", b"no", properties)
    try:
        received = client.send(1, spec.BasicGet("q"))
    except TypeError, ValueError:
        return  # the socket layer closes the connection with 541
    assert isinstance(
        received[0].method, spec.BasicGetEmpty | spec.ConnectionClose | spec.ChannelClose
    )


# -- Cancels


@pytest.mark.parametrize("events", [True, False])
@pytest.mark.semantics(85)
def test_a_client_with_the_capability_is_notified_when_its_queue_is_deleted(
    broker: Broker, events: bool
) -> None:
    client = Client(broker, capabilities=("consumer_cancel_notify",) if events else ()).open(1)
    client.declare(1, "q")
    client.send(1, spec.BasicConsume("q", "t"))
    Client(broker).open(1).ask(1, spec.QueueDelete("q"), spec.QueueDeleteOk)
    expected = [Received(1, spec.BasicCancel("t", nowait=True))] if events else []
    assert client.read() == expected
    assert client.send(1, spec.BasicCancel("t")) == [Received(1, spec.BasicCancelOk("t"))]


# -- The delivery window


def fill_queue(broker: Broker, count: int, size: int) -> None:
    """Declare queue `q` and publish `count` numbered messages of `size` bytes."""
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    for number in range(count):
        channel.publish("", "q", number.to_bytes(4, "big") + bytes(size - 4))


SIZE = 10_000
MANY = 4 * DELIVERY_WINDOW // SIZE
"""The number of messages that fill four delivery windows."""


def delivered_numbers(received: list[Received]) -> list[int]:
    """Return the sequence numbers of the delivered messages."""
    return [int.from_bytes(each.body[:4], "big") for each in received if each.body]


@pytest.mark.parametrize("no_ack", [True, False])
@pytest.mark.semantics(134)
def test_a_client_that_does_not_read_holds_at_most_one_window(broker: Broker, no_ack: bool) -> None:
    fill_queue(broker, MANY, SIZE)
    client = Client(broker).open(1)
    client.server.receive(method_frame(1, spec.BasicConsume("q", "t", no_ack=no_ack)))
    (connection,) = (each for each in broker.vhosts["/"].connections if each.channels[0].consumers)
    held = len(connection.delivery_queue) * SIZE
    assert 0.9 * DELIVERY_WINDOW <= held <= DELIVERY_WINDOW + SIZE
    assert connection._congested
    queue = broker.vhosts["/"].queues["q"]
    assert queue.message_count == MANY - held // SIZE
    check_invariants(broker)
    seen: list[int] = []
    rounds = 0
    while len(seen) < MANY:
        seen += delivered_numbers(client.read())
        rounds += 1
        assert len(connection.delivery_queue) * SIZE <= DELIVERY_WINDOW + SIZE
        check_invariants(broker)
    assert seen == list(range(MANY))
    assert rounds in {4, 5}


def test_other_consumers_get_the_messages_when_one_does_not_read(broker: Broker) -> None:
    slow, quick = Client(broker).open(1), Client(broker).open(1)
    fill_queue(broker, 0, SIZE)
    for client in (slow, quick):
        client.ask(1, spec.BasicConsume("q", "t"), spec.BasicConsumeOk)
    channel = broker.connect().channel()
    got = 0
    for _ in range(MANY):
        channel.publish("", "q", bytes(SIZE))
        got += len(delivered_numbers(quick.read()))
    left = len(drain_deliveries(slow))
    assert got + left == MANY
    assert left * SIZE <= DELIVERY_WINDOW + SIZE
    assert broker.vhosts["/"].queues["q"].message_count == 0


def drain_deliveries(client: Client) -> list[Received]:
    """Read until the server has no more output, and return the deliveries."""
    received: list[Received] = []
    while more := client.read():
        received += more
    return [each for each in received if isinstance(each.method, spec.BasicDeliver)]


@pytest.mark.semantics(134)
def test_a_message_larger_than_the_window_is_delivered(broker: Broker) -> None:
    fill_queue(broker, 3, 2 * DELIVERY_WINDOW)
    client = Client(broker).open(1)
    first = client.send(1, spec.BasicConsume("q", "t"))
    assert method_names(first) == ["BasicConsumeOk", "BasicDeliver"]
    assert [len(each.body) for each in drain_deliveries(client)] == [2 * DELIVERY_WINDOW] * 2


def test_a_congested_consumer_may_be_cancelled_and_its_channel_closed(broker: Broker) -> None:
    for method in (spec.BasicCancel("t"), spec.ChannelClose()):
        fill_queue(broker, MANY, SIZE)
        client = Client(broker).open(1, 2)
        client.server.receive(method_frame(1, spec.BasicConsume("q", "t")))
        client.server.receive(method_frame(1, method))
        check_invariants(broker)
        delivered = len(drain_deliveries(client))
        if isinstance(method, spec.ChannelClose):
            assert broker.vhosts["/"].queues["q"].message_count == MANY
        else:
            assert broker.vhosts["/"].queues["q"].message_count == MANY - delivered
        check_invariants(broker)
        client.server.lost()
        broker.connect().channel().purge_queue("q")


def test_acks_on_a_congested_connection_do_not_exceed_the_window(
    broker: Broker,
) -> None:
    fill_queue(broker, MANY, SIZE)
    client = Client(broker).open(1)
    client.ask(1, spec.BasicQos(0, 2 * DELIVERY_WINDOW // SIZE), spec.BasicQosOk)
    received = client.send(1, spec.BasicConsume("q", "t"))
    assert len(received) > 1
    (connection,) = (each for each in broker.vhosts["/"].connections if each.channels[0].consumers)
    for tag in range(1, len(received)):
        client.server.receive(method_frame(1, spec.BasicAck(tag)))
        assert len(connection.delivery_queue) * SIZE <= DELIVERY_WINDOW + SIZE
    check_invariants(broker)
