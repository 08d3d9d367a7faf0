"""Checks that operations scale linearly, measured in this process's CPU time.

Each operation runs on N messages and on 10 N. A time ratio near ten means linear growth.
"""

from __future__ import annotations

import gc
import tempfile
import time
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, ManualClock, Properties

from .ratio import Finding, Spread, at_most

if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_benchmark.fixture import BenchmarkFixture

    from minibroker.model.channel import Channel

    from .conftest import Sized

    Work = Callable[[], object]
    Prepare = Callable[["Place", int], Work]
    Report = Callable[[list[Finding]], None]

NUMBER = 5_000
ROUNDS = 3
"""The number of rounds for the small size, where noise matters more."""
LINEAR = at_most(20)
"""Ten, plus an allowance for CPU caches and the garbage collector."""
KEPT = Properties(delivery_mode=2)


class Place:
    """A broker, in memory or on a data directory, that can be reopened."""

    def __init__(self, directory: str | None) -> None:
        self.directory = directory
        self.clock = ManualClock()
        self.broker = Broker(data=directory, clock=self.clock)
        self.channel = self.broker.connect().channel()

    def open_again(self) -> None:
        """Close the broker and reopen its data directory."""
        self.broker.close()
        self.broker = Broker(data=self.directory, clock=self.clock)
        self.channel = self.broker.connect().channel()

    def fill(self, number: int, size: int = 0, **arguments: Any) -> Channel:
        """Declare a queue `q` that dead-letters to `dead`, and publish `number` messages to it."""
        channel = self.channel
        channel.declare_queue("dead", durable=True)
        letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        named = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
        channel.declare_queue("q", durable=True, arguments={**letters, **named})
        body = bytes(size)
        for _ in range(number):
            channel.publish("", "q", body, KEPT)
        self.broker.sync()
        return channel


# -- Acks and requeues


def acks_of_all_up_to_here(place: Place, number: int) -> Work:
    """Ack each of `number` deliveries with `multiple`."""
    channel = place.fill(number)
    channel.consume("q")
    return lambda: [channel.ack(tag, multiple=True) for tag in range(1, number + 1)]


def giving_all_back(place: Place, number: int) -> Work:
    """Requeue all deliveries to their original positions with one `nack`."""
    channel = place.fill(number)
    for _ in range(number):
        channel.get("q")
    return lambda: channel.nack(0, multiple=True)


def rejecting_all(place: Place, number: int) -> Work:
    """Dead-letter all deliveries with one `nack`."""
    channel = place.fill(number)
    for _ in range(number):
        channel.get("q")
    return lambda: channel.nack(0, multiple=True, requeue=False)


def delivery_limit(place: Place, number: int) -> Work:
    """Recover all deliveries of a quorum queue, so that each exceeds its delivery limit."""
    channel = place.fill(number, queue_type="quorum", delivery_limit=0)
    for _ in range(number):
        channel.get("q")
    return channel.recover


def transaction(place: Place, number: int) -> Work:
    """Commit a transaction of `number` messages."""
    channel = place.fill(0)
    channel.tx_select()
    for _ in range(number):
        channel.publish("", "q", b"", KEPT)
    return channel.tx_commit


def closing_with_much_undelivered(place: Place, number: int) -> Work:
    """Close a connection whose channels have `number` deliveries that were never drained."""
    connection = place.fill(number).connection
    for _ in range(number // 100):
        consuming = connection.channel()
        consuming.qos(100)
        consuming.consume("q")
    return connection.close


# -- Consumers


def consumers_on_one_channel(place: Place, number: int) -> Work:
    """Start consumers on `number / 10` queues that hold one message each."""
    channel = place.channel
    queues = [channel.declare_queue().queue for _ in range(number // 10)]
    for queue in queues:
        channel.publish("", queue, b"")
    return lambda: [channel.consume(queue) for queue in queues]


def readers_of_a_stream(place: Place, number: int) -> Work:
    """Publish ten messages to a stream with `number / 100` consumers."""
    channel = place.channel
    channel.declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})
    channel.qos(1000)
    for _ in range(number // 100):
        channel.consume("s")
    return lambda: [channel.publish("", "s", b"") for _ in range(10)]


def shared_prefetch(place: Place, number: int) -> Work:
    """Publish 100 messages to `number / 100` consumers that share a channel's prefetch limit."""
    channel = place.channel
    channel.qos(1, global_=True)
    names = [channel.declare_queue().queue for _ in range(number // 100)]
    for name in names:
        channel.consume(name)

    def work() -> None:
        for each in range(100):
            channel.publish("", names[each % len(names)], b"")
            channel.ack(channel.last_tag)

    return work


def shared_prefetch_on_one_queue(place: Place, number: int) -> Work:
    """Publish messages that wait for a prefetch limit shared by `number / 100` consumers."""
    channel = place.fill(0)
    channel.qos(1, global_=True)
    for _ in range(number // 100):
        channel.consume("q")

    def work() -> None:
        for _ in range(100):
            channel.publish("", "q", b"")
            channel.publish("", "q", b"")
            channel.ack(channel.last_tag)
            channel.ack(channel.last_tag)

    return work


def shared_prefetch_beside_others(place: Place, number: int) -> Work:
    """Run `shared_prefetch_on_one_queue` with an extra, saturated consumer on another channel."""
    work = shared_prefetch_on_one_queue(place, number)
    other = place.broker.connect().channel()
    other.qos(1)
    other.consume("q")
    place.channel.publish("", "q", b"")
    return work


# -- Time and limits


def expiry_into_another_queue(place: Place, number: int) -> Work:
    """Expire and dead-letter `number` messages at the same instant."""
    place.fill(number, message_ttl=1000)
    return lambda: place.clock.advance("2s")


def delayed_to_one_time(place: Place, number: int) -> Work:
    """Release `number` messages from a delayed exchange at the same instant."""
    channel = place.fill(0)
    channel.declare_exchange("x", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.bind_queue("q", "x", "")
    delayed = Properties(headers={"x-delay": 1000})
    for _ in range(number):
        channel.publish("x", "", b"", delayed)
    return lambda: place.clock.advance("2s")


def shorter_limit(place: Place, number: int) -> Work:
    """Apply a policy that shortens a queue of `number` messages to ten."""
    place.fill(number)
    return lambda: place.broker.set_policy("p", "^q$", {"max-length": 10})


def way_through_many_queues(place: Place, number: int) -> Work:
    """Publish a message that is dead-lettered through a chain of `number / 50` queues."""
    channel, queues = place.channel, number // 50
    for each in range(queues):
        letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": str(each + 1)}
        arguments = {"x-max-length": 0, **letters}
        channel.declare_queue(str(each), durable=True, arguments=arguments)
    channel.declare_queue(str(queues), durable=True)
    return lambda: (channel.publish("", "0", b"", KEPT), place.broker.sync())


def unrelated_policy(place: Place, number: int) -> Work:
    """Apply a policy that does not match a byte-limited queue of `number` messages."""
    place.fill(number, size=1000, max_length_bytes=1 << 40)
    return lambda: place.broker.set_policy("p", "^other$", {"max-length": 10})


# -- Deleting and reopening


def purging(place: Place, number: int) -> Work:
    """Purge a queue of `number` messages."""
    channel = place.fill(number)
    return lambda: channel.purge_queue("q")


def deleting_bound_queues(place: Place, number: int) -> Work:
    """Delete `number / 10` queues, each bound to a topic exchange."""
    channel = place.channel
    names = [channel.declare_queue().queue for _ in range(number // 10)]
    for name in names:
        channel.bind_queue(name, "amq.topic", f"a.{name}.#")
    return lambda: [channel.delete_queue(name) for name in names]


def deleting_a_virtual_host(place: Place, number: int) -> Work:
    """Delete a virtual host with `number` messages in `number / 100` queues."""
    place.broker.add_vhost("v")
    channel = place.broker.connect("v").channel()
    names = [channel.declare_queue(durable=True).queue for _ in range(number // 100)]
    for each in range(number):
        channel.publish("", names[each % len(names)], b"", KEPT)
    return lambda: place.broker.delete_vhost("v")


def opening(place: Place, number: int) -> Work:
    """Reopen a data directory with `number` messages, a tenth of which were delivered."""
    channel = place.fill(number)
    for _ in range(number // 10):
        channel.get("q")
    return place.open_again


def opening_many_queues(place: Place, number: int) -> Work:
    """Reopen a data directory with `number / 10` queues of ten messages each."""
    channel = place.channel
    for each in range(number // 10):
        channel.declare_queue(str(each), durable=True)
        for _ in range(10):
            channel.publish("", str(each), b"", KEPT)
    place.broker.sync()
    return place.open_again


def fanout_after_a_restart(place: Place, number: int) -> Work:
    """After a restart, read ten fanned-out messages from each of `number / 100` queues."""
    channel = place.channel
    names = [str(each) for each in range(number // 100)]
    for name in names:
        channel.declare_queue(name, durable=True)
        channel.bind_queue(name, "amq.fanout", "")
    for _ in range(10):
        channel.publish("amq.fanout", "", b"", KEPT)
    place.open_again()
    return lambda: [place.channel.get(name) for name in names for _ in range(10)]


IN_MEMORY: list[Prepare] = [
    acks_of_all_up_to_here, giving_all_back, rejecting_all, delivery_limit, transaction,
    closing_with_much_undelivered, consumers_on_one_channel, readers_of_a_stream, shared_prefetch,
    shared_prefetch_on_one_queue, shared_prefetch_beside_others,
    expiry_into_another_queue, delayed_to_one_time, shorter_limit, way_through_many_queues,
    purging, deleting_bound_queues, deleting_a_virtual_host,
]  # fmt: skip
ON_A_LOG: list[Prepare] = [
    giving_all_back, rejecting_all, transaction, expiry_into_another_queue, shorter_limit,
    way_through_many_queues, purging, opening, opening_many_queues, fanout_after_a_restart,
]  # fmt: skip
CONSTANT: list[Prepare] = [unrelated_policy]
"""Operations whose time does not depend on the size, so their ratio is near one."""


def seconds(prepare: Prepare, number: int, on_a_log: bool, rounds: int = 1) -> float:
    """Return the shortest CPU time of an operation over several rounds."""
    least = float("inf")
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as directory:
            place = Place(f"{directory}/data" if on_a_log else None)
            work = prepare(place, number)
            gc.collect()
            begun = time.process_time()
            work()
            least = min(least, time.process_time() - begun)
            place.broker.close()
    return least


@pytest.mark.parametrize(
    ("prepare", "on_a_log"),
    [(each, False) for each in IN_MEMORY + CONSTANT] + [(each, True) for each in ON_A_LOG],
    ids=lambda value: value.__name__ if callable(value) else "log" if value else "memory",
)
def bench_growth(
    prepare: Prepare, on_a_log: bool, report: Report, sized: Sized, benchmark: BenchmarkFixture
) -> None:
    """Compare an operation's time on N messages with its time on ten times as many."""
    number = max(sized(NUMBER), 100)

    def grow() -> tuple[float, float]:
        small = seconds(prepare, number, on_a_log, ROUNDS)
        return small, seconds(prepare, 10 * number, on_a_log)

    small, large = benchmark.pedantic(grow, rounds=1)
    where = ", on disk" if on_a_log else ""
    case = f"growth, {prepare.__name__.replace('_', ' ')}{where}"
    growth = Spread.of([large / small])
    report(
        [Finding(case, growth, LINEAR, "a tenth of the size", large / number / 10, small / number)]
    )
