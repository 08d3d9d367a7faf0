"""Lint rules for resources that are left behind at the end of a test."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ..vhosts import new_vhost

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.testing import TestBroker

    Found = Callable[..., list[str]]


def test_only_open_connections_are_reported(broker: TestBroker, found: Found) -> None:
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("q")
    channel.consume("q")
    assert found("leaked-connection") == [
        "leaked-connection: connection 1 is still open, with 1 channel and 1 consumer"
    ]
    connection.close()
    assert found("leaked-connection") == []


def test_connection_of_another_virtual_host_is_not_reported(
    broker: TestBroker, found: Found
) -> None:
    new_vhost(broker, "other").connect()
    assert found("leaked-connection") == []


def test_unacked_deliveries_are_reported_by_channel_and_queue(
    channel: Channel, found: Found
) -> None:
    channel.declare_queue("q")
    for _ in range(3):
        channel.publish("", "q", b"")
    channel.qos(2)
    channel.consume("q")
    assert found("leaked-unacked") == [
        "leaked-unacked: 2 deliveries from queue 'q' on channel 1 of connection 1 were never acked"
    ]
    channel.ack(0, multiple=True)
    channel.ack(0, multiple=True)
    assert found("leaked-unacked") == []


def test_auto_delete_queue_that_never_had_a_consumer_is_reported(
    channel: Channel, found: Found
) -> None:
    channel.declare_queue("q", auto_delete=True)
    assert found("leaked-queue") == [
        "leaked-queue: auto-delete queue 'q' never had a consumer, so it was not deleted; "
        "set x-expires to have it deleted"
    ]
    channel.consume("q")
    assert found("leaked-queue") == []


def test_leftover_server_named_queue_is_reported(channel: Channel, found: Found) -> None:
    name = channel.declare_queue("").queue
    assert found("leaked-queue") == [
        f"leaked-queue: server-named queue '{name}' was left behind; make it exclusive or "
        "auto-delete, or set x-expires"
    ]


def test_self_deleting_and_named_queues_are_not_reported(channel: Channel, found: Found) -> None:
    channel.declare_queue("named")
    channel.declare_queue("", exclusive=True)
    channel.declare_queue("", auto_delete=True, arguments={"x-expires": 1000})
    assert found("leaked-queue") == []


def test_prefetch_with_auto_ack_is_reported_when_enabled(channel: Channel, found: Found) -> None:
    channel.declare_queue("q")
    channel.qos(5)
    channel.consume("q", tag="t", no_ack=True)
    channel.consume("q", tag="u")
    assert found("prefetch-without-ack") == [
        "prefetch-without-ack: consumer 't' on channel 1 of connection 1 has a prefetch of "
        "5, which has no effect with auto-ack: queue 'q' delivers to it without a limit"
    ]
