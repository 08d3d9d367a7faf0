"""The cost of a call, in executed lines, does not grow with the number of unrelated objects."""

import re

import pytest

from minibroker import Properties

from ..support.counting import lines

QUORUM = {"x-queue-type": "quorum"}


def declaring_beside_other_virtual_hosts(broker, channel, others):
    for number in range(others):
        broker.add_vhost(str(number))

    def call():
        broker.connect()
        channel.declare_queue("new")
        channel.declare_exchange("new")

    return call


def declaring_a_quorum_queue_whose_consumer_holds_much(broker, channel, others):
    channel.declare_queue("q", durable=True, arguments=QUORUM)
    channel.consume("q")
    for _ in range(others):
        channel.publish("", "q", b"")
    return lambda: channel.declare_queue("q", passive=True)


def closing_a_channel_beside_the_deliveries_of_another(broker, channel, others):
    channel.declare_queue("q")
    channel.consume("q")
    publisher = channel.connection.channel()
    for _ in range(others):
        publisher.publish("", "q", b"")
    return publisher.close


def settling_beside_other_consumers(broker, channel, others):
    for name in map(str, range(others)):
        channel.declare_queue(name)
        channel.consume(name)
    channel.publish("", "0", b"")

    def call():
        channel.reject(1)
        channel.ack(2, multiple=True)

    return call


def declaring_a_quorum_queue_with_many_holders(broker, channel, others):
    channel.declare_queue("q", durable=True, arguments=QUORUM)
    for _ in range(others):
        channel.publish("", "q", b"")
        channel.get("q")
        channel.publish("", "q", b"")
        channel.cancel(channel.consume("q"))
    for _ in range(others):
        channel.consume("q")
    return lambda: channel.declare_queue("q", passive=True)


def using_one_policy_per_name(broker, channel, others):
    def add(name):
        broker.set_policy(name, f"^{name}$", {"max-length": 1})
        channel.declare_queue(name)
        channel.declare_exchange(name)
        broker.set_policy(name, f"^{name}$", {"max-length": 2}, operator=True)

    def call():
        add("tenant.new")
        broker.delete_policy("tenant.new")

    for number in range(others):
        add(f"tenant.{number:03}")
    re.purge()  # both sizes must compile the same expressions
    return call


def rebinding(kind, key="", arguments=lambda _: None):
    def prepare(broker, channel, others):
        channel.declare_exchange("x", kind)
        for number in range(others):
            channel.declare_queue(str(number))
            channel.bind_queue(str(number), "x", key, arguments(number))

        def call():
            channel.unbind_queue("0", "x", key, arguments(0))
            channel.bind_queue("0", "x", key, arguments(0))
            channel.publish("x", "", b"", Properties(headers={"a": 1, "b": [0], "h0": 1}))

        call()  # the first publish takes the slow path
        return call

    return prepare


@pytest.mark.parametrize(
    "prepare",
    [
        declaring_beside_other_virtual_hosts,
        declaring_a_quorum_queue_whose_consumer_holds_much,
        closing_a_channel_beside_the_deliveries_of_another,
        settling_beside_other_consumers,
        declaring_a_quorum_queue_with_many_holders,
        pytest.param(using_one_policy_per_name, marks=pytest.mark.integration),
        pytest.param(rebinding("x-consistent-hash", "1"), id="consistent hash"),
        pytest.param(rebinding("headers", "", lambda n: {"a": 1, "b": [n]}), id="all headers"),
        pytest.param(rebinding("headers", "", lambda n: {f"h{n}": None}), id="void header"),
        pytest.param(
            rebinding("headers", "", lambda n: {"x-match": "any", "b": [n], "c": 1}),
            id="any header",
        ),
    ],
)
def test_call_cost_is_independent_of_the_number_of_other_objects(make_broker, prepare):
    def cost(others):
        broker = make_broker()
        return lines(prepare(broker, broker.connect().channel(), others))

    assert cost(200) < cost(2) + 150  # allows logarithmic growth


def test_cost_of_a_fanout_is_linear_in_the_number_of_queues(make_broker):
    def cost(queues):
        channel = make_broker().connect().channel()
        for name in map(str, range(queues)):
            channel.declare_queue(name)
            channel.bind_queue(name, "amq.fanout")
            channel.consume(name)
        return lines(lambda: channel.publish("amq.fanout", "", b""))

    assert cost(40) < 2.2 * cost(20)


def test_dead_letter_routing_keys_are_not_compared_pairwise(channel):
    compared = []

    class Key(str):
        __slots__ = ()
        __hash__ = str.__hash__

        def __eq__(self, other):
            compared.append(other)
            return super().__eq__(other)

    channel.declare_queue("q", arguments={"x-dead-letter-exchange": "amq.fanout"})
    channel.publish("", "q", b"", Properties(headers={"CC": [*map(Key, range(100))]}))
    channel.reject(channel.get("q").entry.tag, requeue=False)
    assert len(compared) < 1000
