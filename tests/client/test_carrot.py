"""The Carrot-compatible publishers and consumers, which declare entities from their names."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client.compat import Consumer, ConsumerSet, Publisher, entry_to_queue
from minibroker_client.exceptions import RecoverableConnectionError

if TYPE_CHECKING:
    from minibroker_client import Connection


class Feed(Publisher):
    exchange = "feed"
    routing_key = "news"


class Reader(Consumer):
    queue = exchange = "feed"
    routing_key = "news"


def test_a_publisher_reaches_a_consumer_of_its_exchange(connection: Connection) -> None:
    with Reader(connection) as reader:
        with Feed(connection) as feed:
            assert (feed.exchange.name, feed.exchange.type) == ("feed", "direct")
            for number in range(4):
                feed.send(number)
        first = reader.fetch()
        assert first is not None
        assert first.payload == 0
        assert [each.payload for each in reader.iterqueue(limit=2) if each] == [1, 2]
        assert [each.payload for each in reader.iterqueue() if each] == [3]
        assert next(iter(reader)) is None
    with pytest.raises(RecoverableConnectionError):
        reader.backend.declare_queue("x")


def test_a_consumer_waits_for_events(connection: Connection) -> None:
    seen: list[Any] = []
    reader = Consumer(connection, queue="q", exchange="e", routing_key="k", no_ack=True)
    reader.register_callback(lambda body, _: seen.append(body))
    publisher = Publisher(connection, exchange="e", routing_key="k")
    for number in range(3):
        publisher.send(number)
    reader.wait(limit=2)
    assert seen[:2] == [0, 1]
    reader.close()


def test_several_queues_are_consumed_from_at_once(connection: Connection) -> None:
    seen: list[Any] = []
    described = {"a": {"exchange": "e", "exchange_type": "direct", "routing_key": "a"}}
    consumers = ConsumerSet(connection, from_dict=described, consumers=[Reader(connection)])
    consumers.add_consumer_from_dict("b", exchange="e", exchange_type="direct", routing_key="b")
    assert [queue.name for queue in consumers.queues] == ["feed", "a", "b"]
    assert entry_to_queue("a", **described["a"]) == consumers.queues[1]
    consumers.register_callback(lambda body, _: seen.append(body))
    publisher = Publisher(connection, exchange="e")
    for key in ("a", "b"):
        publisher.publish(key, routing_key=key)
    for _ in consumers.iterconsume(limit=2):
        pass
    assert sorted(seen) == ["a", "b"]
    consumers.close()
