"""Tracing of a virtual host. `tests/interop` compares the messages with RabbitMQ's."""

from __future__ import annotations

import pytest

from minibroker import Broker
from minibroker.testing import TestBroker

from ..support.invariants import check_invariants


@pytest.fixture(params=[0, 100, None], ids=["no history", "history", "test kit"])
def broker(clock, request):
    is_kit = request.param is None
    with (
        TestBroker(clock=clock) if is_kit else Broker(clock=clock, history=request.param) as broker
    ):
        yield broker
        check_invariants(broker)


@pytest.fixture
def channel(broker, api):
    """Yield a channel that has published before tracing began."""
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("log", durable=True)
        api("POST", "/bindings/%2F/e/amq.rabbitmq.trace/q/log", {"routing_key": "#"})
        channel.publish("", "none", b"early")
        api("PUT", "/vhosts/%2F", {"tracing": True})
        yield channel


def traced(channel, clock):
    clock.advance(0)
    entries = iter(lambda: channel.get("log", no_ack=True), None)
    return [(entry.message.routing_key, entry.message.body) for entry, _ in entries]


def test_publishes_and_deliveries_are_copied_but_the_copies_are_not(channel, clock):
    channel.declare_queue("jobs", durable=True)
    channel.publish("", "jobs", b"a")
    channel.ack(channel.get("jobs").entry.tag)
    channel.publish("amq.topic", "unroutable", b"b")
    expected = [("publish.", b"a"), ("deliver.jobs", b"a"), ("publish.amq.topic", b"b")]
    assert traced(channel, clock) == expected
    assert traced(channel, clock) == []


def test_tracing_lasts_until_it_is_turned_off(api, channel, clock):
    api("PUT", "/vhosts/%2F", {"description": "new"})
    assert api.get("/vhosts/%2F")["tracing"] is True
    channel.declare_queue("jobs", durable=True)
    api("PUT", "/vhosts/%2F", {"tracing": False})
    channel.publish("", "jobs", b"a")
    channel.get("jobs")
    assert traced(channel, clock) == []
    assert api.get("/vhosts/%2F")["tracing"] is False


def test_a_long_routing_key_is_truncated(channel, clock):
    channel.declare_queue("é" * 127, durable=True)
    channel.publish("", "é" * 127, b"a")
    channel.get("é" * 127)
    assert traced(channel, clock)[1] == ("deliver." + "é" * 123, b"a")


def test_a_queue_may_be_deleted_before_its_copy_arrives(channel, clock):
    channel.publish("", "none", b"a")
    channel.delete_queue("log")
    channel.declare_queue("log", durable=True)
    assert traced(channel, clock) == []
