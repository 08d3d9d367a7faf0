"""Helpers that publish to, consume from and inspect the stream `s`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..helpers import delivered

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue


def declare(channel: Channel, **given: FieldValue) -> None:
    arguments = {f"x-{key.replace('_', '-')}": value for key, value in given.items()}
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream", **arguments})


def publish(channel: Channel, *bodies: str) -> None:
    for body in bodies:
        channel.publish("", "s", body.encode())


def consume(
    channel: Channel, offset: FieldValue = "first", prefetch: int = 100, tag: str = ""
) -> str:
    channel.qos(prefetch)
    arguments = None if offset is None else {"x-stream-offset": offset}
    return channel.consume("s", tag=tag, arguments=arguments)


def retained(broker: Broker) -> list[str]:
    """Return the bodies that a new consumer reads from the start of the stream."""
    with broker.connect() as connection:
        consume(connection.channel(), prefetch=1000)
        return delivered(connection)
