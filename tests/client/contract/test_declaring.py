"""Declaring, binding and deleting exchanges and queues."""

from __future__ import annotations

import pytest

from minibroker_client.exceptions import PreconditionFailed

pytestmark = pytest.mark.also_on("redis", "postgresql", "nats")


@pytest.mark.sample(2)
@pytest.mark.core
def test_declarations_take_effect_and_are_recorded(connection):
    channel, topology = connection.channel(confirm=True), connection.lifecycle.topology
    channel.declare_exchange("e", "topic", durable=True)
    channel.declare_queue("q", arguments={"x-message-ttl": 60_000})
    channel.bind_queue("q", "e", "a.#")
    channel.publish("e", "a.b", b"x")
    assert channel.declare_queue("q", passive=True).message_count == 1
    assert (list(topology.queues), list(topology.exchanges)) == (["q"], ["e"])
    assert len(topology.bindings) == 1
    assert channel.delete_queue("q") == 1
    assert not topology.bindings
    with pytest.raises(PreconditionFailed):
        channel.declare_exchange("e", "fanout")


@pytest.mark.sample(3)
@pytest.mark.needs("exchange_bindings")
def test_exchanges_are_bound_to_exchanges_and_everything_is_undone(connection, channel):
    topology = connection.lifecycle.topology
    channel.declare_exchange("e", "topic")
    channel.declare_exchange("f", "fanout")
    channel.bind_exchange("f", "e", "a.#")
    channel.bind_queue("q", "f")
    channel.publish("e", "a.b", b"1")
    assert channel.purge_queue("q") == 1
    channel.unbind_queue("q", "f")
    channel.unbind_exchange("f", "e", "a.#")
    assert not topology.bindings
    channel.delete_exchange("f", if_unused=True)
    channel.delete_exchange("e")
    assert not topology.exchanges
    assert channel.delete_queue("q", if_empty=True) == 0


@pytest.mark.needs(lease=False)
@pytest.mark.parametrize(
    ("options", "durable"),
    [({}, True), ({"auto_delete": True}, False), ({"durable": False}, False)],
)
def test_a_named_queue_or_exchange_is_durable_unless_it_is_temporary(
    channel, endpoint, options, durable
):
    channel.declare_queue("a", **options)
    channel.declare_exchange("a", **options)
    endpoint.observer.declare_queue("a", **options | {"durable": durable})
    endpoint.observer.declare_exchange("a", **options | {"durable": durable})
