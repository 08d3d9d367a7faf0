"""Outgoing transfers that wait for the client's session window."""

import pytest

from minibroker.wire.amqp1.records import Accepted, Detach, End, Flow, Transfer

from .amqp1_pair import Client

SETTLED = 1


def with_room_for_one(broker, channel, **fields):
    """Return a client with two links. The first link has received one of its three messages."""
    client = Client(broker).login()
    for handle, queue in enumerate(("a", "b"), 1):
        channel.declare_queue(queue, durable=True)
        client.receiver(f"/queues/{queue}", handle, credit=0, **fields)
        for number in range(3):
            channel.publish("", queue, b"%d" % number)
    client.send_records(Flow(0, 1, 0, 1000, 1, 0, 5), Flow(0, 1, 0, 1000, 2, 0, 5))
    assert transfers(client) == [(1, 0)]
    return client


def transfers(client):
    """Return the handle and delivery ID of each new transfer."""
    records = [each.record for each in client.received]
    client.received.clear()
    return [(each.handle, each.delivery_id) for each in records if isinstance(each, Transfer)]


@pytest.mark.parametrize("who", ["the client", "the broker"])
def test_a_detached_link_sends_nothing_and_delivery_ids_have_no_gap(broker, channel, who):
    client = with_room_for_one(broker, channel)
    if who == "the client":
        client.send_records(Detach(1, closed=True))
    else:
        channel.delete_queue("a")
        client.read()
    assert client.expect(Detach).handle == 1
    client.send_records(Flow(1, 10, 0, 1000))
    assert transfers(client) == [(2, 1), (2, 2), (2, 3)]
    for number in (1, 2, 3):
        client.settle(number, Accepted())
    client.send_records(End())
    assert channel.declare_queue("b", passive=True).message_count == 0


@pytest.mark.parametrize("end", [Detach(1, closed=True), End()], ids=["link", "session"])
@pytest.mark.parametrize(("mode", "left"), [(None, 3), (SETTLED, 2)], ids=["unsettled", "settled"])
def test_unsent_messages_are_requeued(broker, channel, end, mode, left):
    client = with_room_for_one(broker, channel, snd_settle_mode=mode)
    client.send_records(end)
    assert channel.declare_queue("a", passive=True).message_count == left


def test_a_large_message_is_sent_frame_by_frame_under_one_delivery_id(broker, channel):
    channel.declare_queue("a", durable=True)
    channel.publish("", "a", bytes(20_000))
    channel.publish("", "a", b"small")
    client = Client(broker).login(max_frame_size=8192)
    client.receiver("/queues/a", credit=0)
    client.send_records(Flow(0, 2, 0, 1000, 1, 0, 5))
    assert transfers(client) == [(1, 0), (1, 0)]
    client.send_records(Flow(2, 10, 0, 1000))
    assert transfers(client) == [(1, 0), (1, 1)]


def test_a_client_with_a_full_window_can_still_publish(broker, channel):
    client = with_room_for_one(broker, channel)
    client.sender("/queues/q")
    received = client.expect(Flow)
    assert (received.handle, received.link_credit) == (0, 1000)
