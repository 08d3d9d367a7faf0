"""Recording declarations so that they can be replayed after a reconnect."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker_client import Exchange, Queue
from minibroker_client.exceptions import ConsumerCancelled, NotFound

from ..support.counting import calls

if TYPE_CHECKING:
    from minibroker_client import Channel, Connection


def test_declarations_are_recorded_and_deletions_remove_them(
    connection: Connection, channel: Channel
) -> None:
    topology = connection._engine.lifecycle.topology
    channel.declare_exchange("a", "topic")
    channel.declare_exchange("b", "fanout", auto_delete=True)
    channel.declare_queue("q", arguments={"x-max-length": 5})
    channel.bind_queue("q", "a", "k")
    channel.bind_exchange("b", "a", "k")
    assert topology.exchanges["b"].auto_delete
    assert topology.queues["q"].arguments == {"x-max-length": 5}
    assert len(topology.bindings) == 2
    channel.unbind_queue("q", "a", "k")
    channel.unbind_exchange("b", "a", "k")
    assert not topology.bindings
    channel.delete_queue("q")
    channel.delete_exchange("a")
    assert (list(topology.queues), list(topology.exchanges)) == ([], ["b"])


def test_passive_declarations_are_not_recorded(connection: Connection, channel: Channel) -> None:
    channel.declare_exchange("amq.topic", "topic", passive=True)
    with pytest.raises(NotFound):
        channel.declare_queue("q", passive=True)
    assert not connection._engine.lifecycle.topology.exchanges
    assert not connection._engine.lifecycle.topology.queues


def test_a_binding_of_the_queue_declared_last_is_not_recorded(
    connection: Connection, channel: Channel
) -> None:
    channel.declare_queue("q")
    channel.bind_queue("", "amq.topic", "k")
    assert not connection._engine.lifecycle.topology.bindings
    assert channel.purge_queue("q") == 0


def test_closing_the_connection_forgets_everything(connection: Connection) -> None:
    connection.default_channel.declare_queue("q")
    connection.close()
    assert not connection._engine.lifecycle.topology.queues


def test_an_auto_delete_queue_is_forgotten_with_its_last_consumer(connection: Connection) -> None:
    one, other = connection.channel(), connection.channel()
    one.declare_queue("q", auto_delete=True)
    for channel, tag in [(each, each.consume("q", print)) for each in (one, one, other)]:
        assert "q" in connection._engine.lifecycle.topology.queues
        channel.cancel(tag)
    assert not connection._engine.lifecycle.topology.queues


def test_cancelling_on_a_non_auto_delete_queue_does_not_scan_other_consumers(
    connection: Connection, channel: Channel
) -> None:
    channel.declare_queue("q")
    tag = channel.consume("q", print)
    assert "ConnectionLifecycle.is_consumed" not in calls(lambda: channel.cancel(tag))


@pytest.mark.parametrize("how", ["queue", "exchange", "by another"])
def test_an_entity_known_to_be_deleted_is_declared_again(connection: Connection, how: str) -> None:
    queue = Queue("q", Exchange("e"), "k")
    producer, channel = connection.Producer(), connection.channel()
    producer.maybe_declare(queue)
    if how == "queue":
        channel.delete_queue("q")
    elif how == "exchange":
        channel.delete_exchange("e")
    else:
        channel.consume("q", print)
        with connection.clone() as other:
            other.channel().delete_queue("q")
        with pytest.raises(ConsumerCancelled):
            connection.drain_events(timeout=0)
    producer.publish(1, "k", exchange="e", declare=[queue])
    assert channel.purge_queue("q") == 1
