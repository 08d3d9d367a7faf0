"""Compares a broker on a data directory with other persistent queues and with raw disk writes.

All contenders use the same disk, in a temporary directory. Messages are persistent, bodies are 100
bytes, and a confirm gives the guarantee of the `fsync` setting.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, Properties
from minibroker.events import Confirmed
from minibroker_client import Connection, Producer, Queue

from ...harness.race import Contender, Race
from ...peers.libraries.sqlite_queues import BODY, BareFile, DiskCache, LiteQueue, PersistQueue

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from ...conftest import RunRace, Sized
    from ...peers.libraries.sqlite_queues import Peer

MESSAGES = 20_000
PUTS = 1000
PUTS_WITH_ACK = 300
"""The number of puts for a peer that also gets and acks, which takes up to 3 ms per message."""
SYNCS = 300
OUTSTANDING = 1000
"""The maximum number of unconfirmed publishes. Sending the full window at once is faster than
sending half of it, because each fsync covers more messages.
"""
PREFETCH = 500
ROUNDS = 11
PERSISTENT = Properties(delivery_mode=2)
PEERS: tuple[type[Peer], ...] = (DiskCache, PersistQueue, LiteQueue)


class Publisher:
    """A connection in confirm mode with one durable queue."""

    def __init__(self, broker: Broker, name: str = "q") -> None:
        self.broker = broker
        self.name = name
        self.connection = broker.connect()
        self.channel = self.connection.channel()
        self.channel.declare_queue(name, durable=True)
        self.channel.confirm_select()
        self.tag = self.confirmed = 0

    def wait(self) -> None:
        """Wait for the next confirm, which also covers all earlier publishes."""
        event = self.connection.drain(60)
        assert isinstance(event, Confirmed), event
        assert event.ok, event
        self.confirmed = event.tag

    def wait_for_all(self) -> None:
        """Wait until all publishes are confirmed."""
        while self.confirmed < self.tag:
            self.wait()

    def publish(self, number: int) -> None:
        """Publish `number` messages with a full confirm window, and wait for all confirms."""
        name, publish = self.name, self.channel.publish
        end = self.tag + number
        while self.tag < end:
            for _ in range(min(self.confirmed + OUTSTANDING, end) - self.tag):
                self.tag = publish("", name, BODY, PERSISTENT)
            if self.tag < end:
                self.wait()
        self.wait_for_all()

    def one_by_one(self, number: int) -> None:
        """Publish a message and wait for its confirm, `number` times."""
        name, publish, wait = self.name, self.channel.publish, self.wait
        for _ in range(number):
            self.tag = publish("", name, BODY, PERSISTENT)
            wait()

    def through_a_consumer(self, number: int) -> None:
        """Publish with a confirm window while a second connection consumes and acks."""
        name, publish = self.name, self.channel.publish
        with self.broker.connect() as connection:
            channel = connection.channel()
            channel.qos(PREFETCH)
            channel.consume(name)
            drain, ack = connection.drain, channel.ack
            for _ in range(number):
                if self.tag - self.confirmed >= OUTSTANDING:
                    self.wait()
                self.tag = publish("", name, BODY, PERSISTENT)
                ack(drain(60).tag)  # type: ignore[union-attr]  # there are no events here
            self.wait_for_all()

    def empty(self) -> None:
        """Purge the queue and flush pending writes before a turn."""
        self.channel.purge_queue(self.name)
        self.broker.sync()

    @property
    def position(self) -> int:
        """The end position of the append-only log."""
        durability = self.broker._durability
        assert durability is not None
        return durability.committer.log.end

    def bytes_written(self) -> int:
        """Return the number of bytes written for one individually confirmed message."""
        self.empty()
        before = self.position
        self.one_by_one(1)
        return self.position - before


@pytest.fixture
def peers(directory: Path) -> Iterator[list[Peer]]:
    """Yield each peer queue, not yet opened."""
    with ExitStack() as stack:
        opened = [peer(directory) for peer in PEERS]
        for each in opened:
            stack.callback(each.close)
        yield opened


def _peer_contender(peer: Peer, puts: int, settled: bool) -> Contender:
    """Return a contender for a peer that starts each turn with an empty queue."""
    if settled:
        name, run = f"{peer.name}, {peer.takes}", peer.put_take_settle
    else:
        name, run = f"{peer.name}, put", peer.put
    return Contender(name, lambda: run(puts), puts, peer.renew)


def bench_many_outstanding(
    run_race: RunRace, sized: Sized, directory: Path, peers: list[Peer]
) -> None:
    """Compare windowed confirms with peers, which can only batch puts in explicit transactions."""
    number, puts = sized(MESSAGES), sized(PUTS)
    with Broker(data=directory / "log") as broker:
        publisher = Publisher(broker)
        ours = Contender("minibroker", lambda: publisher.publish(number), number, publisher.empty)
        others = [_peer_contender(peer, puts, settled=False) for peer in peers]
        run_race(Race("log, 1,000 outstanding", ours, *others), ROUNDS)


def bench_publish_consume_ack(
    run_race: RunRace, sized: Sized, directory: Path, peers: list[Peer]
) -> None:
    """Publish, consume and ack in one thread. Peers get each item right away, their best case."""
    number, puts = sized(MESSAGES), sized(PUTS_WITH_ACK)
    with Broker(data=directory / "log") as broker:
        publisher = Publisher(broker)
        ours = Contender(
            "minibroker", lambda: publisher.through_a_consumer(number), number, publisher.empty
        )
        others = [_peer_contender(peer, puts, settled=True) for peer in peers]
        run_race(Race("log, publish, consume, ack", ours, *others), ROUNDS)


def _against_the_disk(
    ours: Contender, case: str, size: int, directory: Path
) -> tuple[Race, BareFile]:
    bare = BareFile(directory, size)
    number = ours.units
    return Race(
        case, ours, Contender(bare.name, lambda: bare.put(number), number, bare.renew)
    ), bare


def bench_one_at_a_time(run_race: RunRace, sized: Sized, directory: Path) -> None:
    """Compare single confirmed publishes with a raw write and fsync of the same number of bytes."""
    number = sized(SYNCS)
    with Broker(data=directory / "log") as broker:
        publisher = Publisher(broker)
        ours = Contender(
            "minibroker", lambda: publisher.one_by_one(number), number, publisher.empty
        )
        size = publisher.bytes_written()
        race, bare = _against_the_disk(ours, "log, one at a time", size, directory)
        run_race(race, 21)
        bare.close()


def bench_one_at_a_time_through_the_client(
    run_race: RunRace, sized: Sized, directory: Path
) -> None:
    """Measure `Producer.publish` with `confirm_publish`, which waits for the disk."""
    number = sized(SYNCS)
    with Broker(data=directory / "other") as broker:
        size = Publisher(broker).bytes_written()
    options = {"confirm_publish": True}
    with Connection(f"file://{directory}/log", transport_options=options) as connection:
        channel = connection.channel()
        queue = Queue("q", durable=True)(channel)
        queue.declare()
        producer = Producer(channel, routing_key="q")

        def publish() -> None:
            for _ in range(number):
                producer.publish(BODY)

        ours = Contender("minibroker", publish, number, queue.purge)
        race, bare = _against_the_disk(ours, "log, client, one at a time", size, directory)
        run_race(race, 21)
        bare.close()


@pytest.mark.parametrize("fsync", ["interval:100ms", "never"])
def bench_without_waiting_for_the_disk(
    run_race: RunRace, sized: Sized, directory: Path, fsync: str
) -> None:
    """Compare with diskcache at its guarantee: a put survives a process crash, not a power cut."""
    number, puts = sized(MESSAGES), sized(PUTS)
    with ExitStack() as stack:
        peer = DiskCache(directory)
        stack.callback(peer.close)
        broker = stack.enter_context(Broker(data=directory / "log", fsync=fsync))
        publisher = Publisher(broker)
        ours = Contender("minibroker", lambda: publisher.publish(number), number, publisher.empty)
        race = Race(
            f"log, 1,000 outstanding, {fsync}",
            ours,
            _peer_contender(peer, puts, settled=False),
        )
        run_race(race, ROUNDS)
