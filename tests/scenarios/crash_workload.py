"""A scripted workload for a broker with a data directory, which tracks the guarantees that it gets.

A test stops the workload at any file system operation, reopens the data on disk, and compares it
with the guarantees using `Guarantees.check`. Messages are numbered, and each body is its number.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker import Broker, ManualClock, Properties
from minibroker.events import Confirmed
from minibroker.model.queues import Entry

from ..support.invariants import check_invariants

if TYPE_CHECKING:
    from faulty import FaultyFiles
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import Table

__all__ = ["SEGMENT", "Guarantees", "run_workload"]

SEGMENT = 4096
PERSISTENT = Properties(delivery_mode=2)
QUEUES: dict[str, Table] = {
    "plain": {},
    "timed": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"},
    "dead": {},
    "quorum": {"x-queue-type": "quorum", "x-delivery-limit": 20},
    "stream": {"x-queue-type": "stream"},
    "levels": {"x-max-priority": 5},
    "copies": {},
}


class Guarantees:
    """The operations that are guaranteed to be durable, and the ones that may be."""

    def __init__(self) -> None:
        self.declared: set[str] = set()
        self.published: dict[str, list[int]] = {name: [] for name in QUEUES}
        self.confirmed: set[int] = set()
        self.settling: set[tuple[str, int]] = set()
        """Settlements that may not be on disk yet."""
        self.settled: set[tuple[str, int]] = set()
        self.transaction: list[int] = []
        """The messages of one transaction. Either all or none must survive."""

    def committed(self) -> None:
        """Record that all operations so far are on disk."""
        self.settled |= self.settling
        self.declared.update(name for name, numbers in self.published.items() if numbers)

    def check(self, broker: Broker) -> None:
        """Assert that a reopened broker meets the guarantees."""
        check_invariants(broker)
        stored = {name: contents(broker, name) for name in QUEUES}
        for name in self.declared:
            assert stored[name] is not None, f"queue {name} is gone"
        for name, numbers in stored.items():
            if numbers is not None:
                self._check_queue(name, numbers, stored)
        together = {number for number in self.transaction if self._is_somewhere(number, stored)}
        settled = {number for number in self.transaction if ("plain", number) in self.settling}
        assert together | settled in (set(), set(self.transaction)), f"partial tx: {together}"

    def _check_queue(
        self, name: str, numbers: list[int], stored: dict[str, list[int] | None]
    ) -> None:
        assert len(numbers) == len(set(numbers)), f"{name}: duplicates in {numbers}"
        known = self.published["timed" if name == "dead" else name]
        unknown = set(numbers) - set(known)
        assert not unknown, f"{name}: never published: {unknown}"
        back = {number for number in numbers if (name, number) in self.settled}
        assert not back, f"{name}: settled messages reappeared: {back}"
        if name == "dead":
            return
        other = set(stored["dead"] or ()) if name == "timed" else set()
        away = {number for where, number in self.settling if where in {name, "dead"}}
        lost = {
            number
            for number in known
            if number in self.confirmed and number not in numbers and number not in other | away
        }
        assert not lost, f"{name}: confirmed, and lost: {lost}"
        assert not other & set(numbers), "dead letters remain in their source queue"
        if name != "levels":
            assert numbers == sorted(numbers), f"{name}: out of order: {numbers}"

    def _is_somewhere(self, number: int, stored: dict[str, list[int] | None]) -> bool:
        return any(number in (numbers or ()) for numbers in stored.values())


def contents(broker: Broker, name: str) -> list[int] | None:
    """Return a queue's message numbers in delivery order, or None if it does not exist."""
    queue = broker.vhosts["/"].queues.get(name)
    if queue is None:
        return None
    connection = broker.connect()
    channel = connection.channel()
    numbers: list[int] = []
    if queue.kind == "stream":
        channel.qos(1000)
        channel.consume(name, arguments={"x-stream-offset": "first"})
        while connection.delivery_queue:
            entry = connection.drain(0)
            assert isinstance(entry, Entry)
            numbers.append(number_of(entry))
    else:
        while (got := channel.get(name)) is not None:
            numbers.append(number_of(got.entry))
    connection.close()
    return numbers


def number_of(entry: Entry) -> int:
    """Assert that the message body is intact, and return its number."""
    number, _, filling = entry.message.body.partition(b" ")
    assert filling == b"x" * (int(number) * 7 % 400), f"message {int(number)} is corrupt"
    return int(number)


class Workload:
    """Performs the workload's steps and records the state that must survive a crash."""

    def __init__(self, files: FaultyFiles, guarantees: Guarantees) -> None:
        self.guarantees = guarantees
        self.clock = ManualClock()
        self.broker = Broker(data=files, clock=self.clock, segment_size=SEGMENT)
        self.connection: LocalConnection = self.broker.connect()
        self.channel: Channel = self.connection.channel()
        self.number = 0
        self.waiting: list[int] = []
        """Published and not confirmed yet."""

    def declare(self) -> None:
        for name, arguments in QUEUES.items():
            self.channel.declare_queue(name, durable=True, arguments=arguments)
        self.channel.declare_exchange("both", "fanout", durable=True)
        for name in ("plain", "copies"):
            self.channel.bind_queue(name, "both")
        self.channel.confirm_select()
        self.sync()
        self.guarantees.declared.update(QUEUES)

    def publish(self, exchange: str, key: str, properties: Properties = PERSISTENT) -> int:
        self.number += 1
        for name in ("plain", "copies") if exchange else (key,):
            self.guarantees.published[name].append(self.number)
        body = b"%d " % self.number + b"x" * (self.number * 7 % 400)
        self.channel.publish(exchange, key, body, properties)
        self.waiting.append(self.number)
        return self.number

    def confirm(self) -> None:
        """Wait until all published messages are confirmed."""
        published = self.channel._published
        while self.waiting:
            event = self.connection.drain(0)
            if isinstance(event, Confirmed) and event.tag == published:
                assert event.ok
                self.guarantees.confirmed.update(self.waiting)
                self.waiting.clear()
                self.guarantees.committed()

    def sync(self) -> None:
        self.broker.sync()
        self.guarantees.committed()

    def take(self, name: str, count: int, requeue: bool = False) -> None:
        """Get `count` messages, and ack or requeue them."""
        for _ in range(count):
            got = self.channel.get(name)
            assert got is not None
            if requeue:
                self.channel.nack(got.entry.tag, requeue=True)
            else:
                self.guarantees.settling.add((name, number_of(got.entry)))
                self.channel.ack(got.entry.tag)

    def transact(self) -> None:
        """Publish three messages in one transaction."""
        channel = self.connection.channel()
        channel.tx_select()
        first = self.number + 1
        for _ in range(3):
            self.number += 1
            for name in ("plain", "copies"):
                self.guarantees.published[name].append(self.number)
            body = b"%d " % self.number + b"x" * (self.number * 7 % 400)
            channel.publish("both", "", body, PERSISTENT)
        self.guarantees.transaction = list(range(first, self.number + 1))
        channel.tx_commit()
        self.guarantees.confirmed.update(self.guarantees.transaction)
        self.guarantees.committed()

    def compact(self, checkpoint: bool) -> None:
        """Run a compaction step as the commit thread would, optionally after a checkpoint."""
        durability = self.broker._durability
        assert durability is not None
        with durability.committer.writer.exclusive_commit():
            if checkpoint:
                durability.committer.compactor.make_checkpoint()
            durability.committer.compactor._next_step = 0.0
            durability.committer.compactor.compact()
        assert not durability.committer.failed


def run_workload(files: FaultyFiles, guarantees: Guarantees) -> None:
    """Run the workload, from an empty data directory to a closed broker."""
    workload = Workload(files, guarantees)
    workload.declare()
    for _ in range(8):
        workload.publish("", "plain")
        workload.publish("", "timed", Properties(delivery_mode=2, expiration="1000"))
    workload.confirm()
    workload.take("plain", 3)
    for number in range(6):
        workload.publish("", "quorum")
        workload.publish("", "stream")
        workload.publish("", "levels", Properties(delivery_mode=2, priority=number % 3))
    workload.confirm()
    workload.take("quorum", 2, requeue=True)
    workload.take("quorum", 1)
    workload.clock.advance("2s")  # dead-letters the messages in "timed"
    workload.take("dead", 2)
    workload.sync()
    workload.compact(checkpoint=True)
    for _ in range(10):
        workload.publish("both", "")
    workload.confirm()
    workload.transact()
    workload.take("copies", 9)
    workload.take("plain", 12)
    workload.take("levels", 3)
    workload.sync()
    workload.compact(checkpoint=True)
    workload.compact(checkpoint=False)
    for _ in range(4):
        workload.publish("", "stream")
        workload.publish("", "plain")
    workload.channel.get("plain")  # stays unacked
    workload.confirm()
    workload.broker.close()
    guarantees.committed()
