"""A process that publishes and consumes persistent messages until `test_kill` kills it.

It prints each guarantee that it has received on a line of standard output. `c 7` means that all
messages up to 7 are confirmed, and `a 3 4` means that these messages are settled and the settlement
is on disk.
"""

from __future__ import annotations

import sys
from itertools import count

from minibroker import Broker, Properties
from minibroker.core.local import LocalConnection
from minibroker.events import Confirmed
from minibroker.model.queues import Entry

PERSISTENT = Properties(delivery_mode=2)


def run(directory: str, first: int) -> None:
    """Publish messages numbered from `first` until the process is killed."""
    broker = Broker(data=directory, segment_size=1 << 16)
    publisher, reader = broker.connect(), broker.connect()
    channel, consumer = publisher.channel(), reader.channel()
    channel.declare_queue("q", durable=True)
    channel.confirm_select()
    consumer.qos(40)
    consumer.consume("q")
    for number in count(first):
        channel.publish("", "q", b"%d " % number * (number % 50 + 1), PERSISTENT)
        if number % 20 == 0:
            confirmed = publisher.drain(10)
            assert isinstance(confirmed, Confirmed)
            assert confirmed.ok
            print("c", first + confirmed.tag - 1, flush=True)
        if number % 70 == 0:
            settle_some(broker, reader, number)


def settle_some(broker: Broker, reader: LocalConnection, number: int) -> None:
    """Ack most deliveries and requeue the rest, then sync and print the acked numbers."""
    settled: list[str] = []
    for index in range(35):
        if not reader.delivery_queue:
            break
        entry = reader.drain(0)
        assert isinstance(entry, Entry)
        channel = entry.consumer.channel  # type: ignore[union-attr]  # a consumer has it
        if (index + number) % 7 == 0:
            channel.nack(entry.tag, requeue=True)
        else:
            channel.ack(entry.tag)
            settled.append(entry.message.body.split()[0].decode())
    broker.sync()
    print("a", *settled, flush=True)


if __name__ == "__main__":
    run(sys.argv[1], int(sys.argv[2]))
