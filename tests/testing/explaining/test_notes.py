"""The notes that an explanation adds about likely mistakes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.model.explaining import explain

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.model.vhost import VHost
    from minibroker.wire.fields import Table


@pytest.fixture
def channel(channel: Channel) -> Channel:
    """Return a channel with a queue `jobs` and an exchange `events`."""
    channel.declare_queue("jobs")
    channel.declare_exchange("events", "direct")
    return channel


@pytest.mark.usefixtures("channel")
def test_similar_queue_name_is_suggested(vhost: VHost) -> None:
    explanation = explain(vhost, "", "jbos")
    assert explanation.unroutable
    assert explanation.hops[0].notes == ["there is no queue 'jbos'; did you mean 'jobs'?"]
    assert "note: there is no queue 'jbos'; did you mean 'jobs'?" in str(explanation)


@pytest.mark.usefixtures("channel")
def test_exchange_name_used_as_a_default_exchange_key_is_noted(vhost: VHost) -> None:
    assert explain(vhost, "", "events").hops[0].notes == [
        "there is no queue 'events'",
        "'events' is an exchange; the default exchange routes only to queues",
    ]


@pytest.mark.usefixtures("channel")
def test_queue_name_used_as_an_exchange_is_noted(vhost: VHost) -> None:
    assert explain(vhost, "jobs", "k").notes == [
        "there is no exchange 'jobs'",
        "'jobs' is a queue: publish to the default exchange, '', with 'jobs' as the routing key "
        "instead of 'k'",
    ]


@pytest.mark.usefixtures("channel")
def test_unbound_queue_named_by_the_routing_key_is_noted(vhost: VHost) -> None:
    assert explain(vhost, "events", "jobs").hops[0].notes == [
        "the exchange has no bindings",
        "queue 'jobs' exists but is not bound to this exchange; only the default exchange "
        "routes by queue name",
    ]


def test_no_notes_if_a_binding_matched(channel: Channel, vhost: VHost) -> None:
    channel.bind_queue("jobs", "events", "k")
    channel.declare_queue("k")
    assert explain(vhost, "events", "k").hops[0].notes == []


@pytest.mark.parametrize(
    ("headers", "note"),
    [
        ({}, "there is no header 'x-delay': it is routed immediately, as topic"),
        (
            {"x-delay": "soon"},
            "header 'x-delay' is 'soon', not a number from 1 to 4294967295: it is routed "
            "immediately, as topic",
        ),
        (
            {"x-delay": -5},
            "header 'x-delay' is -5, so the delay has elapsed: it is routed immediately, as topic",
        ),
    ],
)
def test_delayed_exchange_explains_why_it_does_not_delay(
    channel: Channel, vhost: VHost, headers: Table, note: str
) -> None:
    channel.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "topic"})
    channel.bind_queue("jobs", "later", "#")
    explanation = explain(vhost, "later", "k", headers)
    assert explanation.hops[0].notes == [note]
    assert explanation.queues == ("jobs",)


def test_keys_that_are_not_hashed_are_mentioned(channel: Channel, vhost: VHost) -> None:
    channel.declare_exchange("spread", "x-consistent-hash")
    channel.bind_queue("jobs", "spread", "1")
    assert explain(vhost, "spread", "k", {"CC": ["l"]}).hops[0].notes == [
        "only the routing key is hashed, not the CC and BCC keys"
    ]
