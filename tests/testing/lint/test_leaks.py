"""What is still there at the end of a test."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.testing import TestBroker

    Found = Callable[..., list[str]]


def test_a_connection_that_is_open_is_found_and_a_closed_one_not(
    broker: TestBroker, found: Found
) -> None:
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("q")
    channel.consume("q")
    assert found("leaked-connection") == [
        "leaked-connection: connection 1 is still open, with 1 channel and 1 consumer"
    ]
    connection.close()
    assert found("leaked-connection") == []


def test_a_connection_of_another_virtual_host_is_not_found_here(
    broker: TestBroker, found: Found
) -> None:
    broker.at("other").connect()
    assert found("leaked-connection") == []


def test_deliveries_that_are_never_acked_are_found_by_channel_and_queue(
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


def test_an_auto_delete_queue_without_a_consumer_stays(channel: Channel, found: Found) -> None:
    channel.declare_queue("q", auto_delete=True)
    assert found("leaked-queue") == [
        "leaked-queue: auto-delete queue 'q' never had a consumer, so it was not deleted; "
        "set x-expires to have it deleted"
    ]
    channel.consume("q")
    assert found("leaked-queue") == []


def test_a_queue_that_the_broker_named_is_left_behind(channel: Channel, found: Found) -> None:
    name = channel.declare_queue("").queue
    assert found("leaked-queue") == [
        f"leaked-queue: server-named queue '{name}' was left behind; make it exclusive or "
        "auto-delete, or set x-expires"
    ]


def test_queues_that_end_by_themselves_or_were_named_are_no_leaks(
    channel: Channel, found: Found
) -> None:
    channel.declare_queue("named")
    channel.declare_queue("", exclusive=True)
    channel.declare_queue("", auto_delete=True, arguments={"x-expires": 1000})
    assert found("leaked-queue") == []


def test_a_prefetch_without_acks_is_found_where_that_is_asked_for(
    channel: Channel, found: Found
) -> None:
    channel.declare_queue("q")
    channel.qos(5)
    channel.consume("q", tag="t", no_ack=True)
    channel.consume("q", tag="u")
    assert found("prefetch-without-ack") == [
        "prefetch-without-ack: consumer 't' on channel 1 of connection 1 has a prefetch of "
        "5, which has no effect with auto-ack: queue 'q' delivers to it without a limit"
    ]
