"""What is in queues."""

from __future__ import annotations

from time import monotonic

from minibroker.testing.differential.channel_view import QueueCounter
from minibroker.testing.differential.raw_connection import Address, RawConnection
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.properties import Properties


def look(counter: QueueCounter, link: RawConnection, *queues: str) -> None:
    counter.ask(link, queues)
    while counter.busy:
        for incoming in link.receive(monotonic() + 10):
            if incoming.channel == counter.channel and incoming.method is not None:
                counter.take(link, incoming.method)


def test_counts_also_behind_queues_that_are_not_there(
    address: Address, link: RawConnection
) -> None:
    link.send(1, spec.ChannelOpen())
    link.send(1, spec.QueueDeclare("here"))
    link.send(1, spec.QueueDeclare("mine", exclusive=True))
    link.publish(1, spec.BasicPublish("", "here"), encode_properties(Properties()), b"")
    link.send(1, spec.BasicConsume("mine"))
    counter = QueueCounter(9)
    look(counter, link, "none", "here", "gone", "mine")
    assert counter.take_counts() == {"none": None, "here": (1, 0), "gone": None, "mine": (0, 1)}
    other = RawConnection(address)
    stranger = QueueCounter(9)
    look(stranger, other, "mine", "here")
    assert stranger.take_counts() == {"here": (1, 0)}
    other.close()


def test_without_its_connection_it_begins_anew(link: RawConnection) -> None:
    counter = QueueCounter(9)
    counter.ask(link, ["q"])
    assert counter.busy
    counter.reset()
    assert not counter.busy
