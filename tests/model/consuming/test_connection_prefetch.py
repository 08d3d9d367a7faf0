"""`jobs.qos`: one prefetch limit for all consumers of a connection."""

import random

import pytest

from ...support.counting import lines
from ...support.invariants import check_invariants
from ..helpers import entries, publish, ready

QUORUM, SINGLE = {"x-queue-type": "quorum"}, {"x-single-active-consumer": True}


def consume(connection, name, backlog=0, arguments=None, **options):
    channel = connection.channel()
    channel.declare_queue(name, durable=True, arguments=arguments)
    publish(channel, backlog, name)
    channel.qos(3)
    channel.consume(name, **options)
    return channel


def ack(entry):
    entry.consumer.channel.ack(entry.tag)


@pytest.mark.parametrize("limit", [1, 2, 6])
@pytest.mark.parametrize("send_budget", [1, 1 << 20], ids=["congested", "not congested"])
def test_queues_take_turns(connection, limit, send_budget):
    connection._set_prefetch(0)
    for name, arguments in {"a": {}, "b": QUORUM, "c": SINGLE}.items():
        consume(connection, name, 4, arguments)
    connection._refill_send_budget(send_budget)
    connection._set_prefetch(limit)
    order = ""
    while found := entries(connection):
        assert len(found) <= limit
        for entry in found:
            order += entry.queue.name
            ack(entry)
        connection._refill_send_budget(send_budget)
    assert order == "abc" * 4


def test_limit_counts_earlier_deliveries(connection):
    channel = consume(connection, "q", 1)
    connection._set_prefetch(1)
    publish(channel, 2)
    assert ready(channel) == 2
    ack(*entries(connection))
    assert ready(channel) == 1


def test_limit_does_not_apply_to_streams_auto_ack_or_get(connection, q):
    connection._set_prefetch(0)
    publish(q, 1)
    assert q.get("q")
    consume(connection, "auto", 1, no_ack=True)
    publish(consume(connection, "stream", 0, {"x-queue-type": "stream"}), 1, "stream")
    assert [each.queue.name for each in entries(connection)] == ["auto", "stream"]
    assert connection._prefetch.room == 0


@pytest.mark.parametrize("busy", ["a", "ab"])
def test_cost_of_an_ack_does_not_depend_on_idle_queues(connection, busy):
    def cost():
        (entry,) = entries(connection)
        return lines(lambda: ack(entry))

    connection._set_prefetch(1)
    for name in busy:
        consume(connection, name, 10)
    before = [cost() for _ in range(4)][-1]
    for number in range(20):
        consume(connection, f"idle-{number}")
    assert cost() == before


@pytest.mark.parametrize("seed", range(4))
def test_room_is_neither_exceeded_nor_left_unused(broker, channel, seed):
    choice = random.Random(seed).choice
    queues = {"a": {}, "b": QUORUM, "c": SINGLE, "d": QUORUM | SINGLE, "e": {"x-max-length": 2}}
    connections = [broker.connect(), broker.connect()]

    def subscribe(connection, name):
        own = connection.channel()
        own.qos(choice([1, 3]))
        own.consume(name, arguments={"x-priority": choice([0, 1])})

    def settle(connection, _):
        for own in [each for each in connection.channels if each._unacked][:1]:
            choice([own.ack, own.ack, own.nack])(choice(list(own._unacked)), choice([False, True]))

    steps = [
        *[settle, lambda _, name: publish(channel, 2, name)] * 4, subscribe, subscribe,
        lambda connection, _: connection._set_prefetch(choice(range(5))),
        lambda connection, _: connection.channels and choice(connection.channels).close(),
        lambda _, name: choice([channel.purge_queue, channel.delete_queue])(name),
    ]  # fmt: skip
    for each in connections:
        each._set_prefetch(2)
    for _ in range(300):
        name = choice(list(queues))
        channel.declare_queue(name, durable=True, arguments=queues[name])
        choice(steps)(choice(connections), name)
        for each in connections:
            shared = each._prefetch
            assert len(shared.unacked) == sum(len(own._unacked) for own in each.channels)
            assert not entries(each) or shared.room >= 0
            assert not shared.starved or shared.room <= 0
        check_invariants(broker._model)
