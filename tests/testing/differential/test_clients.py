"""The clients of a program: sending operations, awaiting replies and tracking delivery tags."""

from __future__ import annotations

from collections.abc import Iterator
from time import monotonic
from typing import Any

import pytest

from minibroker.testing.differential.channel_view import ChannelView
from minibroker.testing.differential.client import Client
from minibroker.testing.differential.program import Operation, Symbols
from minibroker.testing.differential.raw_connection import Address
from minibroker.wire.amqp import spec
from minibroker.wire.as_json import Json

from .conftest import PREFIX


@pytest.fixture
def client(address: Address) -> Iterator[Client]:
    client = Client(address, Symbols(PREFIX))
    yield client
    if client.connection is not None:
        client.connection.close()


def do(client: Client, method: str, channel: int = 1, **fields: Any) -> list[Json]:
    """Perform an operation, and return the resulting events on its channel and on channel 0."""
    content = {name: fields.pop(name) for name in ("body", "raw", "times") if name in fields}
    assert client.perform(Operation(0, channel, method, fields, **content))
    for _ in range(3):
        deadline = monotonic() + 10
        while client.busy:
            assert monotonic() < deadline
            client.read(deadline)
        client.send_barriers()
    found = []
    for number in (channel, 0):
        view = client.channels.get(number)
        if view is not None:
            found += [each.event for each in view.arrivals if each.queue is None]
            view.arrivals = [each for each in view.arrivals if each.queue is not None]
    return found


def names(events: list[Json]) -> list[str]:
    return [each["method"] for each in events]


def test_a_channel_is_opened_when_it_is_needed(client: Client) -> None:
    assert do(client, "queue.declare", queue="~q") == [
        {
            "method": "queue.declare-ok",
            "queue": f"{PREFIX}q",
            "message_count": 0,
            "consumer_count": 0,
        }
    ]
    assert names(do(client, "queue.declare", queue="~none", passive=True)) == ["channel.close"]
    assert not client.channels[1].open
    assert names(do(client, "basic.get", queue="~q")) == ["basic.get-empty"]
    assert names(do(client, "channel.close")) == ["channel.close-ok"]
    assert names(do(client, "channel.open")) == ["channel.open-ok"]
    assert names(do(client, "channel.flow")) == ["channel.flow-ok"]


def test_a_connection_is_opened_when_it_is_needed(client: Client) -> None:
    assert names(do(client, "channel.flow", active=False)) == [
        "connection.close",
        "end of connection",
    ]
    assert client.connection is None
    assert names(do(client, "tx.select")) == ["tx.select-ok"]
    assert names(do(client, "connection.close", 0)) == ["connection.close-ok"]
    assert client.connection is None
    assert do(client, "connection.drop", 0) == []
    assert client.connection is None
    client.send_barriers()
    client.close()
    client.read(monotonic() + 1)


def test_a_raw_operation_does_not_open_its_channel(client: Client) -> None:
    assert names(do(client, "basic.ack", 7, delivery_tag=1, raw=True)) == [
        "connection.close",
        "end of connection",
    ]


def test_relative_delivery_tags_refer_to_unsettled_deliveries(client: Client) -> None:
    do(client, "queue.declare", queue="~q")
    do(client, "confirm.select")
    do(client, "basic.publish", routing_key="~q", body="m", times=3)
    view = client.channels[1]
    assert view.acked == [1, 2, 3]
    do(client, "basic.consume", queue="~q", consumer_tag="t", arguments={"x-priority": {"$b": 1}})
    assert [each["body"] for each in view.take_deliveries()["~q"]] == ["m1", "m2", "m3"]
    assert not client.perform(Operation(0, 1, "basic.ack", {"delivery_tag": ["oldest", 3]}))
    do(client, "basic.ack", delivery_tag=["oldest", 1])
    assert view.unsettled == [1, 3]
    do(client, "basic.recover", requeue=True)
    assert len(view.take_deliveries()["~q"]) == 2
    assert names(do(client, "basic.cancel", consumer_tag="t")) == ["basic.cancel-ok"]
    do(client, "basic.consume", queue="~q", consumer_tag="u", no_ack=True, nowait=True)
    assert view.consumers == {"u": ("~q", True)}
    do(client, "basic.publish", routing_key="~q")
    assert list(view.take_deliveries()) == ["~q"]


def test_missing_reply_is_recorded(client: Client) -> None:
    do(client, "confirm.select")
    view = client.channels[1]
    view.count_publish()
    view.awaiting.append("tx.commit-ok")
    client.closing = True
    client.record_timeout()
    assert [each.event["method"] for each in view.arrivals] == ["nothing came"]
    assert [each.event["method"] for each in client.channels[0].arrivals] == ["no end came"]
    assert not client.busy
    assert client.connection is None


# -- Client-side channel state


def deliver(view: ChannelView, consumer: str, *tags: int) -> None:
    for tag in tags:
        view.delivered(spec.BasicDeliver(consumer, tag), {"tag was": tag})


@pytest.fixture
def view() -> ChannelView:
    view = ChannelView()
    view.open = True
    view.consumers = {"a": ("~a", False), "b": ("~b", False), "n": ("~n", True)}
    return view


def test_deliveries_are_counted_queue_by_queue(view: ChannelView) -> None:
    deliver(view, "b", 1)
    deliver(view, "a", 2)
    deliver(view, "b", 3)
    assert view.take_deliveries() == {
        "~a": [{"tag was": 2, "delivery_tag": 1}],
        "~b": [{"tag was": 1, "delivery_tag": 2}, {"tag was": 3, "delivery_tag": 3}],
    }
    assert view.take_deliveries() == {}
    assert [view.resolve(tag, False) for tag in (1, 2, 3, 99)] == [2, 1, 3, 99]
    assert view.resolve(["oldest", 0], False) == 2
    assert view.resolve(["newest", 0], False) == 3
    assert view.resolve(["oldest", 0], True) == 3, "must cover all unordered deliveries"


def test_tag_without_a_matching_delivery_resolves_to_none(view: ChannelView) -> None:
    deliver(view, "n", 1)
    deliver(view, "unknown", 2)
    assert list(view.take_deliveries()) == ["?", "~n"]
    assert view.unsettled == [1]
    assert view.resolve(["newest", 1], False) is None


@pytest.mark.parametrize(
    ("tag", "multiple", "left"),
    [(2, False, [1, 3]), (2, True, [3]), (0, True, []), (0, False, [1, 2, 3])],
)
def test_settled_delivery_is_no_longer_unsettled(
    view: ChannelView, tag: int, multiple: bool, left: list[int]
) -> None:
    deliver(view, "a", 1, 2, 3)
    view.take_deliveries()
    view.settle(tag, multiple)
    assert view.unsettled == left


def test_rollback_makes_deliveries_unsettled_again(view: ChannelView) -> None:
    view.track_mode("tx.select")
    deliver(view, "a", 1, 2)
    view.take_deliveries()
    view.settle(1, False)
    view.track_mode("tx.rollback")
    assert view.unsettled == [1, 2]
    view.settle(1, False)
    view.track_mode("tx.commit")
    view.track_mode("tx.rollback")
    assert view.unsettled == [2]


def test_confirms_are_waited_for(view: ChannelView) -> None:
    view.count_publish()
    assert not view.busy
    view.track_mode("confirm.select")
    view.track_mode("tx.select")
    for _ in range(4):
        view.count_publish()
    assert view.busy
    view.confirmed(spec.BasicNack(2))
    view.confirmed(spec.BasicAck(4, multiple=True))
    assert (view.acked, view.nacked) == ([1, 3, 4], [2])
    assert not view.busy
    assert not view.transactional


def test_a_get_belongs_to_its_queue(view: ChannelView) -> None:
    got: Any = {"body": "x"}
    view.pending_gets = [("~q", True)]
    view.got(spec.BasicGetOk(1), got)
    view.got(spec.BasicGetOk(2), got)
    assert list(view.take_deliveries()) == ["?", "~q"]


def test_received_deliveries_survive_a_channel_reset(view: ChannelView) -> None:
    deliver(view, "a", 1)
    view.reset()
    assert list(view.take_deliveries()) == ["~a"]
    assert view.unsettled == []
