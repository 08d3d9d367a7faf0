"""The `modified` outcome: annotations that a consumer adds when it requeues a message.

Quorum queues keep them, and classic queues do not. Source: RabbitMQ documentation, "Modified
Outcome".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, Properties
from minibroker.testing import TestBroker
from minibroker.wire.amqp1.records import Accepted, End, MessageProperties, Modified, Released
from minibroker.wire.amqp1.sections import ANNOTATIONS, read, section
from minibroker.wire.amqp1.values import Symbol

from ...support.invariants import check_invariants
from .amqp1_pair import Client, condition

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker.model.channel import Channel

ADDED = {
    Symbol("x-opt-by"): ["one"], Symbol("x-reason"): "busy", Symbol("x-times"): 2,
}  # fmt: skip


def declare(channel: Channel, kind: str = "quorum", **more: Any) -> None:
    arguments = {"x-queue-type": kind, **more}
    channel.declare_queue("jobs", durable=True, arguments=arguments)


def annotations_of(message: bytes) -> dict[Any, Any]:
    """Return a message's annotations, except for the ones that the broker adds."""
    own = {"x-exchange", "x-routing-key", "x-delivery-count", "x-acquired-count"}
    return {name: value for name, value in read(message).annotations.items() if name not in own}


def test_a_quorum_queue_keeps_added_annotations(client: Client, channel: Channel) -> None:
    declare(channel)
    client.sender("/queues/jobs")
    before = section(ANNOTATIONS, {Symbol("x-mine"): 1, Symbol("x-reason"): "new"})
    client.publish(b"1", before=before + MessageProperties(subject="s").encoded())
    client.received.clear()
    client.receiver("/queues/jobs", credit=3)
    (first,) = client.bodies()
    client.settle(0, Modified(delivery_failed=True, message_annotations=ADDED))
    (second,) = client.bodies()
    assert annotations_of(second) == {"x-mine": 1, **ADDED}
    assert read(second).header.delivery_count == 1
    assert second[-30:] == first[-30:]  # the bare message is unchanged
    client.settle(1, Modified(message_annotations={Symbol("x-times"): 3}))
    (third,) = client.bodies()
    assert annotations_of(third) == {"x-mine": 1, **ADDED, "x-times": 3}
    client.settle(2, Accepted())
    assert channel.get("jobs") is None


def test_a_classic_queue_discards_added_annotations(client: Client, channel: Channel) -> None:
    declare(channel, "classic")
    channel.publish("", "jobs", b"1")
    client.receiver("/queues/jobs")
    client.received.clear()
    client.settle(0, Modified(message_annotations=ADDED))
    (again,) = client.bodies()
    assert annotations_of(again) == {}


def test_amqp_0_9_1_clients_see_simple_values_as_headers(client: Client, channel: Channel) -> None:
    declare(channel)
    headers = {"colour": "red", "x-mine": 1}
    channel.publish("", "jobs", b"1", Properties(type="t", headers=headers))
    client.receiver("/queues/jobs", credit=1)
    (first,) = client.bodies()
    client.settle(0, Modified(message_annotations=ADDED))
    client.grant(1, count=1)
    (again,) = client.bodies()
    assert annotations_of(again) == {**annotations_of(first), **ADDED}
    client.settle(1, Modified())
    got = channel.get("jobs")
    assert got is not None
    properties = got.entry.message.properties
    assert properties.type == "t"
    seen = {
        name: value for name, value in (properties.headers or {}).items() if "count" not in name
    }
    assert seen == {**headers, "x-reason": "busy", "x-times": 2}


def test_added_annotations_route_a_dead_lettered_message(client: Client, channel: Channel) -> None:
    declare(channel, **{"x-dead-letter-exchange": "amq.headers"})
    channel.bind_queue("q", "amq.headers", "", {"x-match": "any-with-x", "x-reason": "busy"})
    channel.publish("", "jobs", b"1")
    client.receiver("/queues/jobs")
    client.settle(0, Modified(undeliverable_here=True, message_annotations=ADDED))
    assert channel.get("q") is not None


@pytest.mark.integration
def test_added_annotations_survive_a_restart(tmp_path: Path) -> None:
    with Broker(data=tmp_path) as broker:
        channel = broker.connect().channel()
        declare(channel)
        for body in (b"1", b"2"):
            channel.publish("", "jobs", body)
        client = Client(broker).login()
        client.receiver("/queues/jobs", credit=1)
        client.settle(0, Modified(delivery_failed=True, message_annotations=ADDED))
        check_invariants(broker)
    with Broker(data=tmp_path) as broker:
        check_invariants(broker)
        client = Client(broker).login()
        client.receiver("/queues/jobs", credit=2)
        first, second = client.bodies()
        assert (first[-1:], second[-1:]) == (b"1", b"2")
        assert (annotations_of(first), annotations_of(second)) == (ADDED, {})
        assert read(first).header.delivery_count == 1
        client.settle(0, Accepted())
        client.settle(1, Accepted())
        check_invariants(broker)
    with Broker(data=tmp_path) as broker:
        assert broker.connect().channel().get("jobs") is None


def test_the_test_kit_sees_one_message() -> None:
    with TestBroker() as broker:
        channel = broker.connect().channel()
        declare(channel)
        channel.publish("", "jobs", b"1", Properties(message_id="A1"))
        client = Client(broker).login()
        client.receiver("/queues/jobs", credit=1)
        client.settle(0, Modified(message_annotations=ADDED))
        client.grant(1, count=1)
        client.settle(1, Accepted())
        assert broker.journey("A1").what == [
            "published", "entered", "delivered", "requeued", "delivered", "acked",
        ]  # fmt: skip


@pytest.mark.parametrize("name", ["reason", "opt-reason"])
def test_an_annotation_with_an_invalid_name_ends_the_session(
    client: Client, channel: Channel, name: str
) -> None:
    declare(channel)
    channel.publish("", "jobs", b"1")
    client.receiver("/queues/jobs", credit=1)
    client.settle(0, Modified(message_annotations={Symbol(name): 1}))
    assert condition(client.expect(End).error) == "amqp:invalid-field"
    assert channel.get("jobs") is not None


def test_the_header_counts_only_deliveries_that_failed(broker, client, channel):
    declare(channel)
    channel.publish("", "jobs", b"1")
    client.receiver("/queues/jobs")
    client.received.clear()
    outcomes = Released(), Modified(True), Modified(message_annotations=ADDED), Modified(True)
    for number, outcome in enumerate(outcomes):
        client.settle(number, outcome)
    client.send_records(End())
    other = Client(broker).login()
    other.receiver("/queues/jobs")
    messages = [read(each) for each in client.bodies() + other.bodies()]
    assert [each.header.delivery_count for each in messages] == [0, 1, 1, 2, 3]
    assert [each.annotations["x-delivery-count"] for each in messages] == [1, 2, 3, 4, 5]
