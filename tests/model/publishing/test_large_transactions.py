"""Large transactions are committed in batches, with the same result as individual publishes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock, Properties

from ...broker.restarts import RestartableBroker
from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from minibroker.model.channel import Channel

NUMBER = 60
QUEUES: list[dict[str, Any]] = [
    {},
    {"x-message-ttl": 1000},
    {"x-message-ttl": 0},
    {"x-max-length": 7},
    {"x-max-length-bytes": 50},
    {"x-max-length": 7, "x-overflow": "reject-publish"},
    {"x-max-priority": 3},
    {"x-queue-type": "quorum"},
    {"x-queue-type": "quorum", "x-message-ttl": 1000, "x-max-length": 9},
    {"x-queue-type": "stream"},
]


def properties(number: int) -> Properties:
    return Properties(delivery_mode=2 - number % 2, priority=number // 5 % 4)


def declared(channel: Channel, arguments: dict[str, Any]) -> None:
    channel.declare_queue("dead", durable=True)
    letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    streams = arguments.get("x-queue-type") == "stream"
    channel.declare_queue("q", durable=True, arguments=arguments | ({} if streams else letters))
    channel.declare_queue("r", durable=not streams)
    for queue in ("q", "r"):
        channel.bind_queue(queue, "amq.fanout")


def drain_ready(channel: Channel, queue: str) -> list[tuple[bytes, bool]]:
    """Consume all ready messages, and return each body with its redelivered flag."""
    found = []
    if queue not in channel.vhost.queues:
        return found  # the queue did not survive the restart
    if channel.vhost.queues[queue].kind == "stream":
        channel.qos(NUMBER + 1)
        channel.consume(queue, arguments={"x-stream-offset": "first"})
        entries = [
            entry for entry in channel.connection.delivery_queue if hasattr(entry, "message")
        ]
        return [(entry.message.body, entry.redelivered) for entry in entries]
    while (got := channel.get(queue, no_ack=True)) is not None:
        found.append((got.entry.message.body, got.entry.redelivered))
    return found


def published(broker: Broker, arguments: dict[str, Any], exchange: str, together: bool) -> None:
    channel = broker.connect().channel()
    declared(channel, arguments)
    if together:
        channel.tx_select()
    for number in range(NUMBER):
        channel.publish(exchange, "q", b"%d" % number, properties(number))
    if together:
        broker.vhosts["/"].work_batch_size = 7
        if arguments.get("x-overflow"):
            with pytest.raises(Exception, match="partial tx completion"):
                channel.tx_commit()
        else:
            channel.tx_commit()
    check_invariants(broker)


@pytest.mark.parametrize("exchange", ["", "amq.fanout"])
@pytest.mark.parametrize("logged", [False, True])
@pytest.mark.parametrize("arguments", QUEUES, ids=str)
def test_queue_contents_match_individual_publishes(
    clock: ManualClock, arguments: dict[str, Any], exchange: str, logged: bool
) -> None:
    results = []
    for together in (False, True):
        world = RestartableBroker(clock)
        broker = world.broker if logged else Broker(clock=clock)
        published(broker, arguments, exchange, together)
        if logged:
            broker = world.restart()
            check_invariants(broker)
        clock.advance("500ms")
        channel = broker.connect().channel()
        found = [drain_ready(channel, queue) for queue in ("dead", "r", "q")]
        results.append(found)
        broker.close()
    assert results[0] == results[1]
    assert any(results[0])


@pytest.mark.parametrize("no_ack", [False, True])
@pytest.mark.parametrize("arguments", QUEUES[:-1], ids=str)
def test_deliveries_match_individual_publishes(
    clock: ManualClock, arguments: dict[str, Any], no_ack: bool
) -> None:
    results = []
    for together in (False, True):
        with Broker(clock=clock) as broker:
            reader = broker.connect()
            channel = reader.channel()
            declared(channel, arguments)
            channel.qos(10)
            channel.consume("q", no_ack=no_ack)
            published(broker, arguments, "", together and not arguments.get("x-overflow"))
            results.append([entry.message.body for entry in reader.delivery_queue])
    assert results[0] == results[1]
    assert len(results[0]) == (NUMBER if no_ack else 10)


def test_committed_messages_expire_on_time(clock: ManualClock) -> None:
    with Broker(clock=clock) as broker:
        published(broker, {"x-message-ttl": 1000}, "", together=True)
        queues = broker.vhosts["/"].queues
        clock.advance("999ms")
        assert queues["q"].message_count == NUMBER
        clock.advance("1ms")
        assert (queues["q"].message_count, queues["dead"].message_count) == (0, NUMBER)


def test_messages_rejected_in_a_transaction_are_dead_lettered_at_commit(clock: ManualClock) -> None:
    with Broker(clock=clock) as broker:
        published(broker, {}, "", together=False)
        channel = broker.connect().channel()
        channel.tx_select()
        for _ in range(NUMBER):
            channel.get("q")
        channel.nack(0, multiple=True, requeue=False)
        queues = broker.vhosts["/"].queues
        assert queues["dead"].message_count == 0
        channel.tx_commit()
        assert (queues["q"].unacked, queues["dead"].message_count) == (0, NUMBER)
        check_invariants(broker)
