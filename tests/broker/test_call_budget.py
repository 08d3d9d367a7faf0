"""Budgets for the number of Python calls per message, which unlike timings are
machine-independent.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Properties
from minibroker.model.queues import Entry

from ..support.counting import calls, freeze_storage_clocks

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from minibroker import Broker
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel

WARM_UP = 3
"""Warm-up messages, which fill the route cache and start the timeout timers."""
COUNTED = 10
"""Measured messages. The budget applies to each one, not to their average."""


def round_trip(
    channel: Channel, connection: LocalConnection, exchange: str, key: str
) -> Callable[[], None]:
    """Return a function that publishes one message, and drains and acks its delivery."""
    properties = Properties(content_type="text/plain", delivery_mode=2)

    def run() -> None:
        channel.publish(exchange, key, b"x", properties)
        entry = connection.drain(0)
        assert isinstance(entry, Entry)
        channel.ack(entry.tag)

    return run


def assert_within_budget(run: Callable[[], None], budget: int) -> None:
    for _ in range(WARM_UP):
        run()
    for _ in range(COUNTED):
        names = calls(run)
        assert len(names) <= budget, "\n".join(names)


@pytest.mark.parametrize("prefetch", [0, 1, 10])
@pytest.mark.parametrize("durable", [False, True])
def test_publish_deliver_ack_takes_five_python_calls(
    channel: Channel, connection: LocalConnection, prefetch: int, durable: bool
) -> None:
    channel.qos(prefetch)
    channel.declare_queue("jobs", durable=durable)
    channel.consume("jobs")
    budget = 7 if prefetch == 1 else 5  # each ack resumes a consumer that was paused
    assert_within_budget(round_trip(channel, connection, "", "jobs"), budget)


@pytest.mark.parametrize(("exchange", "key"), [("amq.direct", "k"), ("amq.topic", "a.b.c")])
def test_the_type_of_the_exchange_costs_no_calls_on_repeated_keys(
    channel: Channel, connection: LocalConnection, exchange: str, key: str
) -> None:
    channel.declare_queue("jobs")
    channel.bind_queue("jobs", exchange, key)
    channel.consume("jobs")
    assert_within_budget(round_trip(channel, connection, exchange, key), 5)


@pytest.mark.parametrize(
    "properties",
    [{"headers": {"n": 1}}, {"correlation_id": "c", "reply_to": "answers", "app_id": "a"}],
)
def test_properties_that_the_broker_only_passes_on_cost_no_calls(
    channel: Channel, connection: LocalConnection, properties: dict[str, Any]
) -> None:
    channel.declare_queue("jobs")
    channel.consume("jobs")
    carried = Properties(**properties)

    def run() -> None:
        carried.checked = True
        channel.publish("", "jobs", b"x", carried)
        entry = connection.drain(0)
        assert isinstance(entry, Entry)
        channel.ack(entry.tag)

    assert_within_budget(run, 5)


def test_publish_get_ack_takes_ten_python_calls(channel: Channel) -> None:
    channel.declare_queue("jobs")

    def run() -> None:
        channel.publish("", "jobs", b"x")
        got = channel.get("jobs")
        assert got is not None
        channel.ack(got.entry.tag)

    assert_within_budget(run, 10)


@pytest.mark.parametrize("copies", [1, 2, 5, 20])
def test_each_further_queue_of_a_fanout_takes_three_more_calls(
    channel: Channel, connection: LocalConnection, copies: int
) -> None:
    for number in range(copies):
        channel.declare_queue(f"q{number}")
        channel.bind_queue(f"q{number}", "amq.fanout")
        channel.consume(f"q{number}")
    take = connection.delivery_queue.popleft  # no call per delivery, as in the client's transport

    def run() -> None:
        channel.publish("amq.fanout", "", b"x")
        while connection.delivery_queue:
            entry = take()
            assert isinstance(entry, Entry)
            channel.ack(entry.tag)

    assert_within_budget(run, 6 + 3 * (copies - 1))


def test_queued_message_stays_within_the_call_budget(broker: Broker, channel: Channel) -> None:
    taker = broker.connect()
    takers = taker.channel()
    channel.declare_queue("jobs")
    takers.qos(1)
    takers.consume("jobs")
    channel.publish("", "jobs", b"first")
    held = [taker.drain(0)]

    def run() -> None:
        channel.publish("", "jobs", b"x")
        entry = held.pop()
        assert isinstance(entry, Entry)
        takers.ack(entry.tag)
        held.append(taker.drain(0))

    assert_within_budget(run, 7)


@pytest.mark.parametrize("prefetch", [0, 1, 10])
@pytest.mark.parametrize("confirms", [False, True])
def test_persistence_costs_five_more_calls_and_a_confirm_one(
    make_broker: Callable[..., Broker], tmp_path: Path, prefetch: int, confirms: bool
) -> None:
    broker = make_broker(data=tmp_path)
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("jobs", durable=True)
    channel.qos(prefetch)
    channel.consume("jobs")
    if confirms:
        channel.confirm_select()
    assert_within_budget(round_trip(channel, connection, "", "jobs"), 7 + 5 + confirms)


def test_commit_makes_no_call_per_message(
    make_broker: Callable[..., Broker], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = make_broker(data=tmp_path)
    freeze_storage_clocks(broker, monkeypatch)
    channel = broker.connect().channel()
    channel.declare_queue("jobs", durable=True)
    properties = Properties(delivery_mode=2)

    def commit(messages: int) -> int:
        for _ in range(messages):
            channel.publish("", "jobs", b"x", properties)
        return len(calls(broker.sync))

    commit(1)
    assert commit(200) == commit(20)
