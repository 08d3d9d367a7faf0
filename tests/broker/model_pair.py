"""Runs each operation on both a broker and the reference model, and compares the results."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock
from minibroker.errors import AMQPError
from minibroker.events import Cancelled, Confirmed, Returned
from minibroker.model.queues import Entry

from ..support.invariants import check_invariants
from .model import ChannelModel, ConnectionModel, Model, ModelError

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.model.connection import Event
    from minibroker.wire.fields import Table

__all__ = ["ChannelPair", "Pair", "delivery_fields"]

type ChannelPair = tuple[Channel, ChannelModel]

TICK = 1
"""Milliseconds between steps, so that no two steps publish at the same time."""


def delivery_fields(entry: Entry) -> tuple[object, ...]:
    """Return the fields of an entry that a consumer receives, in the model's format."""
    message = entry.message
    headers = message.headers
    rows = headers.get("x-death", [])
    assert isinstance(rows, list)
    deaths = tuple(
        (row["queue"], row["reason"], row["count"]) for row in rows if isinstance(row, dict)
    )
    expiration = message.properties.expiration
    return (
        entry.redelivered,
        message.exchange,
        message.routing_key,
        message.body,
        None if expiration is None else int(expiration),
        deaths,
        headers.get("x-delivery-count"),
    )


def event_fields(item: Entry | Event) -> tuple[object, ...]:
    """Convert a delivery or event to the model's format."""
    if isinstance(item, Entry):
        assert item.consumer is not None
        channel = item.consumer.channel
        return "delivered", channel.number, item.consumer.tag, item.tag, *delivery_fields(item)
    if isinstance(item, Confirmed):
        return "confirmed", item.channel.number, item.tag, item.multiple, item.ok
    if isinstance(item, Returned):
        assert (item.reply_code, item.reply_text) == (312, "NO_ROUTE")
        return "returned", item.channel.number, item.message.body
    assert isinstance(item, Cancelled)
    return "cancelled", item.channel.number, item.consumer_tag


class Pair:
    """Compares a broker with the reference model, using two connections to each."""

    def __init__(self, profile: str) -> None:
        self.clock = ManualClock()
        self.broker = Broker(clock=self.clock, profile=profile)
        self.profile = self.broker.profile
        self.model = Model(self.clock.now(), self.profile)
        self.connections: list[tuple[LocalConnection, ConnectionModel]] = []
        self.channels: list[ChannelPair] = []
        for _ in range(2):
            self.open_connection()

    def both(self, real: Callable[[], object], model: Callable[[], object]) -> None:
        """Run both operations, and assert that their results or reply codes are equal."""
        try:
            expected = model()
        except ModelError as refused:
            with pytest.raises(AMQPError) as raised:
                real()
            assert raised.value.reply_code == refused.code
        else:
            assert real() == expected

    # -- connections and channels

    def open_connection(self) -> None:
        self.connections.append((self.broker.connect(), ConnectionModel()))
        self.open_channel(len(self.connections) - 1)

    def open_channel(self, number: int) -> None:
        real, model = self.connections[number % len(self.connections)]
        channel = real.channel()
        model.channels.append(ChannelModel(model, channel.number))
        self.channels.append((channel, model.channels[-1]))

    def close_channel(self, number: int) -> None:
        real, model = self.channels.pop(number % len(self.channels))
        real.close()
        self.model.close_channel(model)

    def close_connection(self, number: int) -> None:
        """Close a connection and open a replacement."""
        real, model = self.connections.pop(number % len(self.connections))
        self.channels = [each for each in self.channels if each[1].connection is not model]
        real.close()
        self.model.close_connection(model)
        self.open_connection()

    def channel(self, number: int) -> ChannelPair:
        return self.channels[number % len(self.channels)]

    # -- operations that several rules share

    def declare(
        self, number: int, name: str, arguments: Table, exclusive: bool, auto_delete: bool
    ) -> None:
        """Declare or redeclare a queue."""
        real, model = self.channel(number)
        self.both(
            lambda: real.declare_queue(
                name,
                durable=not exclusive,
                exclusive=exclusive,
                auto_delete=auto_delete,
                arguments=arguments,
            ),
            lambda: self.model.declare(
                name, model.connection, dict(arguments), exclusive, auto_delete
            ),
        )

    def get(self, channel: ChannelPair, queue: str, no_ack: bool) -> None:
        real, model = channel

        def get() -> object:
            got = real.get(queue, no_ack)
            return got and (got.entry.tag, got.message_count, *delivery_fields(got.entry))

        self.both(get, lambda: self.model.get(model, queue, no_ack))

    def advance(self, milliseconds: int) -> None:
        self.clock.advance(milliseconds / 1000)
        self.model.advance(milliseconds)

    # -- comparing

    def assert_equal(self) -> None:
        """Assert that the broker and the model match, and advance the time by one tick."""
        check_invariants(self.broker)
        for real, model in self.connections:
            outbox = [event_fields(real.drain(0)) for _ in range(len(real.delivery_queue))]
            assert outbox == model.outbox
            model.outbox.clear()
        host = self.broker.vhosts["/"]
        assert set(host.queues) == set(self.model.queues)
        exchanges = {name for name in host.exchanges if not name.startswith("amq.")}
        assert exchanges == set(self.model.exchanges)
        for name, expected in self.model.queues.items():
            queue = host.queues[name]
            assert queue.message_count == len(expected.ready)
            assert queue.unacked == expected.unacked
            assert len(queue.consumers) == len(expected.consumers)
        for channel, state in self.channels:
            assert list(channel._unacked) == list(state.unacked)
        self.advance(TICK)

    def end(self) -> None:
        """Compare the order of the remaining messages, then close and check the broker."""
        takers = {}
        for number, (_, connection) in enumerate(self.connections):
            self.open_channel(number)
            takers[id(connection)] = self.channels[-1]
        for name, queue in list(self.model.queues.items()):
            for _ in range(len(queue.ready)):
                self.get(takers[id(queue.owner or self.connections[0][1])], name, no_ack=True)
        self.assert_equal()
        self.broker.close()
        check_invariants(self.broker)
