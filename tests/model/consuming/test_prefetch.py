"""Prefetch limits, and the message count of `basic.get` (rules 76 to 79)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import PROFILES
from minibroker.errors import NotImplementedByBroker

from ..helpers import consumer_order, entries, publish

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel

QUORUM = {"x-queue-type": "quorum"}
GLOBAL_QOS = [name for name, profile in PROFILES.items() if profile.global_qos]


# -- 76 to 78: prefetch


@pytest.mark.semantics(76)
@pytest.mark.parametrize("global_", [True, False])
def test_a_prefetch_size_is_not_implemented(channel: Channel, global_: bool) -> None:
    with pytest.raises(NotImplementedByBroker) as caught:
        channel.qos(1, global_=global_, prefetch_size=10)
    assert caught.value.reply_code == 540
    assert str(caught.value) == "prefetch_size!=0 (10)"
    assert channel._prefetch == 0


@pytest.mark.semantics(77)
def test_a_prefetch_limit_is_for_each_consumer_started_afterwards(
    connection: LocalConnection, q: Channel
) -> None:
    q.consume("q", tag="A")
    q.qos(2)
    q.consume("q", tag="B")
    q.consume("q", tag="C")
    publish(q, 9)
    got = consumer_order(connection)
    assert (got.count("B"), got.count("C"), got.count("A")) == (2, 2, 5)
    q.qos(1)  # does not affect existing consumers
    q.ack(0, multiple=True)
    publish(q, 9)
    got = consumer_order(connection)
    assert (got.count("B"), got.count("C"), got.count("A")) == (2, 2, 5)


@pytest.mark.semantics(77)
def test_a_prefetch_limit_affects_only_its_channel(connection: LocalConnection, q: Channel) -> None:
    q.qos(1)
    other = connection.channel()
    other.consume("q", tag="A")
    q.consume("q", tag="B")
    publish(q, 5)
    assert sorted(consumer_order(connection)) == ["A", "A", "A", "A", "B"]


@pytest.mark.semantics(77)
@pytest.mark.parametrize("profile", GLOBAL_QOS)
def test_a_global_limit_is_shared_and_applies_on_top_of_per_consumer_limits(
    make_broker: Callable[..., Broker], profile: str
) -> None:
    connection = make_broker(profile=profile).connect()
    channel = connection.channel()
    for queue in ("q", "r"):
        channel.declare_queue(queue)
    channel.qos(2)
    channel.qos(3, global_=True)
    channel.consume("q", tag="A")
    channel.consume("r", tag="B")
    publish(channel, 5)
    publish(channel, 5, "r")
    assert consumer_order(connection) == "AAB"
    channel.ack(1)
    assert consumer_order(connection) == "A"
    channel.ack(3)  # A may be next, but is at its own limit
    assert consumer_order(connection) == "B"


@pytest.mark.semantics(77)
def test_a_global_limit_also_applies_to_existing_consumers(
    connection: LocalConnection, q: Channel
) -> None:
    publish(q, 4)
    q.consume("q", tag="A")
    q.qos(2, global_=True)
    q.ack(1)
    publish(q, 1)
    assert consumer_order(connection) == "AAAA"
    q.ack(3, multiple=True)
    assert consumer_order(connection) == "A"


@pytest.mark.semantics(77)
def test_consumers_share_a_global_limit_in_turn(connection: LocalConnection, q: Channel) -> None:
    q.qos(1, global_=True)
    for tag in "XYZ":
        q.consume("q", tag=tag)
    publish(q, 7)
    got = consumer_order(connection)
    for number in range(1, 7):
        q.ack(number)
        got += consumer_order(connection)
    assert got == "XYZXYZX"


@pytest.mark.semantics(77, 80)
def test_consumers_share_a_global_limit_by_priority(
    connection: LocalConnection, q: Channel
) -> None:
    q.qos(1, global_=True)
    q.consume("q", tag="L")
    q.consume("q", tag="H", arguments={"x-priority": 1})
    publish(q, 3)
    got = consumer_order(connection)
    for tag in (1, 2):
        q.ack(tag)
        got += consumer_order(connection)
    assert got == "HHH"


@pytest.mark.semantics(77)
@pytest.mark.parametrize("lift", [{"global_": True}, {"global_": False}])
def test_a_global_limit_is_removed_by_0_or_by_a_per_consumer_limit(
    connection: LocalConnection, q: Channel, lift: dict[str, bool]
) -> None:
    q.qos(1, global_=True)
    q.consume("q", tag="A")
    publish(q, 3)
    assert consumer_order(connection) == "A"
    q.qos(0, **lift)
    assert consumer_order(connection) == "AA"


@pytest.mark.semantics(77)
def test_rabbitmq_4_3_treats_a_global_limit_as_per_consumer(
    make_broker: Callable[..., Broker],
) -> None:
    connection = make_broker(profile="rabbitmq-4.3").connect()
    channel = connection.channel()
    channel.declare_queue("q", durable=True)
    channel.qos(2, global_=True)
    channel.consume("q", tag="A")
    channel.consume("q", tag="B")
    publish(channel, 9)
    assert consumer_order(connection) == "ABAB"


@pytest.mark.semantics(77)
@pytest.mark.parametrize("global_", [True, False])
def test_0_is_no_limit(connection: LocalConnection, q: Channel, global_: bool) -> None:
    q.qos(1, global_=global_)
    q.qos(0, global_=global_)
    q.consume("q", tag="A")
    publish(q, 100)
    assert consumer_order(connection) == "A" * 100


@pytest.mark.semantics(78)
@pytest.mark.parametrize("global_", [True, False])
def test_get_and_auto_ack_consumers_have_no_limit(
    connection: LocalConnection, q: Channel, global_: bool
) -> None:
    q.qos(1, global_=global_)
    publish(q, 4)
    assert [q.get("q") is not None for _ in range(2)] == [True, True]
    q.consume("q", tag="N", no_ack=True)
    publish(q, 2)
    assert consumer_order(connection) == "NNNN"
    # Messages from `get` do not count towards the limit.
    q.cancel("N")
    q.consume("q", tag="A")
    publish(q, 2)
    assert consumer_order(connection) == "A"
    assert q.get("q") is not None


@pytest.mark.semantics(78)
@pytest.mark.parametrize(("prefetch", "most"), [(0, 2000), (1, 1), (2001, 2001), (2500, 2100)])
def test_a_quorum_queue_defaults_to_a_prefetch_of_2000(
    connection: LocalConnection, channel: Channel, prefetch: int, most: int
) -> None:
    channel.declare_queue("q", durable=True, arguments=QUORUM)
    publish(channel, 2100)
    channel.qos(prefetch)
    channel.consume("q")
    assert len(entries(connection)) == most


@pytest.mark.semantics(78)
def test_a_quorum_queue_rejects_consumers_under_a_global_limit(channel: Channel) -> None:
    channel.declare_queue("q", durable=True, arguments=QUORUM)
    publish(channel, 1)
    channel.qos(5, global_=True)
    with pytest.raises(NotImplementedByBroker) as caught:
        channel.consume("q", tag="A")
    assert caught.value.reply_code == 540
    assert str(caught.value) == "queue 'q' in vhost '/' does not support global qos"
    assert channel.get("q") is not None
    channel.qos(0, global_=True)
    channel.consume("q", tag="A")
    channel.qos(5, global_=True)


@pytest.mark.semantics(79)
def test_get_reports_the_remaining_message_count(q: Channel) -> None:
    publish(q, 3)
    counts = []
    while (answer := q.get("q")) is not None:
        counts.append(answer.message_count)
    assert counts == [2, 1, 0]
    assert len(q._unacked) == 3
