"""Compares a bridge from a data directory to RabbitMQ with publishing there directly with confirms.

The bridge reads each message from a durable queue, publishes it, waits for the confirm and deletes
it. The direct publisher only publishes and waits. Both send persistent messages to a durable queue.
"""

from __future__ import annotations

import threading
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

import minibroker_client
from minibroker_client.bridge import Bridge, BridgeLink

from ...conftest import DISK
from ...harness.race import Contender, Race
from ...peers.servers.amqp_brokers import Brokers

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from ...conftest import RunRace, Sized

NUMBER = 20_000
ROUNDS = 7
WINDOW = 1000
BODY = b"x" * 100
PERSISTENT = 2
TIMEOUT = 60
_numbers = count(1)


@pytest.fixture(scope="module")
def target(tmp_path_factory: pytest.TempPathFactory, smoke: bool) -> Iterator[str]:
    """Start RabbitMQ and yield its URL."""
    DISK.mkdir(exist_ok=True)
    made = Brokers(
        tmp_path_factory.mktemp("bridge-brokers"), tmp_path_factory.mktemp("bridge"), smoke=smoke
    )
    yield made.rabbitmq_url()
    made.close()


class DurableQueue:
    """A durable queue on a broker, with a publisher to fill it."""

    def __init__(self, url: str, window: int) -> None:
        options = {"confirm_publish": True, "confirm_window": window}
        self.connection = minibroker_client.Connection(url, transport_options=options)
        channel = self.connection.channel()
        self.name = f"bridge-{next(_numbers)}"
        self.queue = minibroker_client.Queue(self.name, durable=True)(channel)
        self.queue.declare()
        self._publish = self.connection.Producer(channel).publish

    def fill(self, number: int) -> None:
        """Publish `number` messages and wait for all confirms."""
        for _ in range(number):
            self._publish(BODY, routing_key=self.name, delivery_mode=PERSISTENT)
        self.connection.wait_for_confirms()

    def close(self) -> None:
        """Delete the queue and disconnect."""
        self.queue.delete()
        self.connection.close()


def forward(link: BridgeLink, number: int) -> None:
    """Run a bridge until it has forwarded `number` messages."""
    pause = threading.Event()
    with Bridge(link) as bridge:
        while bridge.health()[link.name].forwarded < number:
            assert not bridge.join(0), bridge.health()
            pause.wait(0.005)


def bench_bridge_to_rabbitmq(target: str, directory: Path, run_race: RunRace, sized: Sized) -> None:
    number = sized(NUMBER)
    source_url = f"file://{directory}/spool"
    source, sink = DurableQueue(source_url, WINDOW), DurableQueue(target, WINDOW)
    link = BridgeLink(
        source=source_url, queue=source.name, target=target, exchange="", routing_key=sink.name,
        confirm_window=WINDOW,
    )  # fmt: skip

    def prepare() -> None:
        sink.queue.purge()
        source.queue.purge()
        source.fill(number)

    ours = Contender("bridge", lambda: forward(link, number), number, prepare=prepare)
    theirs: Any = Contender(
        "amqp:// publisher", lambda: sink.fill(number), number, prepare=sink.queue.purge
    )
    race = Race("file:// to RabbitMQ, confirmed", ours, theirs)
    try:
        run_race(race, ROUNDS)
    finally:
        sink.close()
        source.close()
