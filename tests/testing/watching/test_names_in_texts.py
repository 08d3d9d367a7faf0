"""The names of exchanges, queues, connections, channels and consumers in reports."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.model.naming import (
    describe_channel,
    describe_connection,
    describe_consumer,
    describe_exchange,
    describe_queues,
)
from minibroker.testing import TestBroker

if TYPE_CHECKING:
    from minibroker.model.channel import Channel


def test_nameless_exchange_is_called_the_default_exchange() -> None:
    assert describe_exchange("") == "the default exchange"
    assert describe_exchange("orders") == "exchange 'orders'"


@pytest.mark.parametrize(
    ("names", "text"),
    [((), ""), (("a",), "queue 'a'"), (("a", "b c"), "queues 'a', 'b c'")],
)
def test_queues_are_listed_by_name(names: tuple[str, ...], text: str) -> None:
    assert describe_queues(names) == text


def test_connections_are_numbered_in_order(broker: TestBroker) -> None:
    connections = [broker.connect(), broker.connect()]
    assert [describe_connection(each) for each in connections] == ["connection 1", "connection 2"]


def test_unnamed_connection_is_identified_by_its_user(broker: TestBroker) -> None:
    connection = broker.connect()
    connection.name = ""
    assert describe_connection(connection) == "a connection of guest"


def test_channel_is_identified_by_number_and_connection(broker: TestBroker) -> None:
    connection = broker.connect()
    connection.channel()
    assert describe_channel(connection.channel()) == "channel 2 of connection 1"


def test_consumer_is_identified_by_tag_and_channel(channel: Channel) -> None:
    channel.declare_queue("q")
    channel.consume("q", tag="worker")
    assert describe_consumer(channel.consumers["worker"]) == (
        "consumer 'worker' on channel 1 of connection 1"
    )
