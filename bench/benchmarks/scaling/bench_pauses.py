"""Measures the longest time that the broker's lock is held, with 100,000 messages in memory.

Times are the CPU time of the thread that holds the lock, so other processes do not affect them.
Garbage collection is excluded, because it stops all threads regardless of the lock.
"""

from __future__ import annotations

import gc
import time
from threading import RLock
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import pytest

from minibroker import Broker, Properties

from ...harness.race import Result, Spread

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from minibroker.model.channel import Channel

    from ...conftest import Sized

    Work = Callable[[], object]
    Prepare = Callable[[Broker, int], Work]
    Report = Callable[[list[Result]], None]

NUMBER = 100_000
PERSISTENT = Properties(delivery_mode=2)


class Lock:
    """An `RLock` that records its longest hold time, and the garbage collection time within it.

    It also works as the lock of a `threading.Condition`.
    """

    def __init__(self) -> None:
        self._lock = RLock()
        self.locked = self._lock.locked
        self._depth = 0
        self._begun = self._collected = 0.0
        self.collecting = 0.0
        """The total seconds spent in garbage collection."""
        self.longest = 0.0, 0.0

    def acquire(self, blocking: bool = True) -> bool:
        if not self._lock.acquire(blocking):
            return False
        self._depth += 1
        if self._depth == 1:
            self._begin()
        return True

    __enter__ = acquire

    def release(self) -> None:
        if self._depth == 1:
            self._end()
        self._depth -= 1
        self._lock.release()

    def __exit__(self, *_: object) -> None:
        self.release()

    def _begin(self) -> None:
        self._begun, self._collected = time.thread_time(), self.collecting

    def _end(self) -> None:
        collected = self.collecting - self._collected
        took = time.thread_time() - self._begun - collected
        self.longest = max(self.longest, (took, collected))

    def _is_owned(self) -> bool:
        return bool(self._lock._is_owned())  # type: ignore[attr-defined]  # used by Condition

    def _release_save(self) -> tuple[int, Any]:
        self._end()
        depth, self._depth = self._depth, 0
        return depth, self._lock._release_save()  # type: ignore[attr-defined]  # as above

    def _acquire_restore(self, state: tuple[int, Any]) -> None:
        self._lock._acquire_restore(state[1])  # type: ignore[attr-defined]  # as above
        self._depth = state[0]
        self._begin()

    def on_gc(self, phase: str, _: object) -> None:
        """Accumulate garbage collection time; a callback for `gc.callbacks`."""
        self.collecting += time.thread_time() if phase == "stop" else -time.thread_time()


def declared(broker: Broker, **arguments: Any) -> Channel:
    """Declare a queue `q` that dead-letters to `dead`, and return the channel."""
    channel = broker.connect().channel()
    channel.declare_queue("dead", durable=True)
    dead_lettering = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    named = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    channel.declare_queue("q", durable=True, arguments={**dead_lettering, **named})
    return channel


def filled(broker: Broker, number: int) -> Channel:
    """Declare `q`, publish `number` messages to it, and return the channel."""
    channel = declared(broker)
    for each in range(number):
        channel.publish("", "q", b"%d" % each, PERSISTENT)
    return channel


def fetched(broker: Broker, number: int, transaction: bool = False) -> Channel:
    """Fill `q`, fetch all its messages without acking, and return the channel."""
    channel = filled(broker, number)
    if transaction:
        channel.tx_select()
    for _ in range(number):
        channel.get("q")
    return channel


def in_transaction(channel: Channel, number: int, exchange: str = "") -> Work:
    """Publish `number` messages in a transaction, and return the function that commits it."""
    channel.tx_select()
    for each in range(number):
        channel.publish(exchange, "q", b"%d" % each, PERSISTENT)
    return channel.tx_commit


def commit(broker: Broker, number: int) -> Work:
    """Commit publishes to a classic queue."""
    return in_transaction(declared(broker), number)


def commit_to_a_full_queue(broker: Broker, number: int) -> Work:
    """Commit publishes that fill a queue with `reject-publish` overflow to its limit."""
    return in_transaction(declared(broker, max_length=number, overflow="reject-publish"), number)


def commit_to_a_stream(broker: Broker, number: int) -> Work:
    """Commit publishes to a stream, which timestamps each message."""
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True, arguments={"x-queue-type": "stream"})
    return in_transaction(channel, number)


def commit_to_two_queues(broker: Broker, number: int) -> Work:
    """Commit publishes that are each routed to two queues."""
    channel = declared(broker)
    for name in ("q", "dead"):
        channel.bind_queue(name, "amq.fanout")
    return in_transaction(channel, number, "amq.fanout")


def commit_of_acks(broker: Broker, number: int) -> Work:
    """Commit the acks of fetched messages."""
    channel = fetched(broker, number, transaction=True)
    channel.ack(0, multiple=True)
    return channel.tx_commit


def commit_of_dead_letters(broker: Broker, number: int) -> Work:
    """Commit the rejection of fetched messages, which dead-letters them."""
    channel = fetched(broker, number, transaction=True)
    channel.nack(0, multiple=True, requeue=False)
    return channel.tx_commit


def requeuing(broker: Broker, number: int) -> Work:
    """Requeue all fetched messages with one `nack`."""
    channel = fetched(broker, number)
    return lambda: channel.nack(0, multiple=True)


def requeuing_with_two_consumers(broker: Broker, number: int) -> Work:
    """Requeue the deliveries of two consumers, which then receive them again."""
    channel = filled(broker, number)
    channel.consume("q")
    channel.consume("q")
    channel.connection.delivery_queue.clear()  # as if the client had received all deliveries
    return lambda: channel.nack(0, multiple=True)


def rejecting(broker: Broker, number: int) -> Work:
    """Dead-letter all fetched messages with one `nack`."""
    channel = fetched(broker, number)
    return lambda: channel.nack(0, multiple=True, requeue=False)


def closing_many_channels(broker: Broker, number: int) -> Work:
    """Close a connection with `number / 100` channels whose deliveries were never drained."""
    connection = filled(broker, number).connection
    for _ in range(number // 100):
        channel = connection.channel()
        channel.qos(100)
        channel.consume("q")
    return connection.close


def purging(broker: Broker, number: int) -> Work:
    """Purge the whole queue."""
    channel = filled(broker, number)
    return lambda: channel.purge_queue("q")


def moving(broker: Broker, number: int) -> Work:
    """Move all messages to another queue."""
    filled(broker, number)
    return lambda: broker.contents.move("q", "dead")


CASES: list[Prepare] = [
    commit, commit_to_a_full_queue, commit_to_a_stream, commit_to_two_queues, commit_of_acks,
    commit_of_dead_letters, requeuing, requeuing_with_two_consumers, rejecting,
    closing_many_channels, purging, moving,
]  # fmt: skip


@pytest.mark.parametrize("prepare", CASES, ids=lambda value: value.__name__)
def bench_pauses(
    prepare: Prepare, report: Report, sized: Sized, benchmark: BenchmarkFixture
) -> None:
    """Report the longest lock hold time, and the garbage collection time during that hold."""
    number = max(sized(NUMBER), 100)

    def longest() -> tuple[float, float]:
        with patch("minibroker.core.base.threading.RLock", Lock):
            broker = Broker()
        with broker:
            lock: Any = broker._lock
            work = prepare(broker, number)
            gc.collect()
            gc.callbacks.append(lock.on_gc)
            try:
                lock.longest = 0.0, 0.0
                work()
                found: tuple[float, float] = lock.longest
            finally:
                gc.callbacks.remove(lock.on_gc)
            return found

    held, collecting = benchmark.pedantic(longest, rounds=1)  # type: ignore[no-untyped-call]  # untyped
    case = f"longest lock hold in seconds, {prepare.__name__.replace('_', ' ')}"
    extra = Result(f"{case}, additional garbage collection", Spread.of([collecting]))
    report([Result(case, Spread.of([held])), extra])


def delayed_messages(channel: Channel, number: int) -> None:
    """Publish messages that a delayed exchange holds for a day."""
    routing = {"x-delayed-type": "fanout"}
    channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=routing)
    properties = Properties(delivery_mode=2, headers={"x-delay": 86_400_000})
    for each in range(2 * number):
        channel.publish("later", "", b"%d" % each, properties)


def queues(channel: Channel, number: int) -> None:
    """Declare bound queues with one message each."""
    for name in map(str, range(number // 2)):
        channel.declare_queue(name, durable=True)
        channel.bind_queue(name, "amq.direct", name)
        channel.publish("", name, b"m", PERSISTENT)


@pytest.mark.parametrize("fill", [delayed_messages, queues], ids=lambda value: value.__name__)
def bench_checkpoint_pauses(
    fill: Callable[[Channel, int], None],
    report: Report,
    sized: Sized,
    benchmark: BenchmarkFixture,
    directory: Path,
) -> None:
    """Report a publisher's longest wait for a confirm while a checkpoint is written.

    The directory has 200,000 delayed messages or 50,000 queues. The time is that of the process.
    """

    def longest() -> float:
        with Broker(data=directory) as broker:
            fill(declared(broker), sized(NUMBER))
            broker.sync()
            connection, committer = broker.connect(), broker._durability.committer
            channel, waits = connection.channel(), [0.0]
            channel.confirm_select()
            committer.compactor._checkpoint_due, start = 0, committer.log.end
            committer.request_commit()
            while committer.compactor.checkpoint < start:
                before = time.process_time()
                channel.publish("", "q", b"m", PERSISTENT)
                connection.drain(60)
                waits.append(time.process_time() - before)
            return max(waits)

    gc.disable()
    try:
        wait = benchmark.pedantic(longest, rounds=1)
    finally:
        gc.enable()
    case = f"longest confirm in seconds, checkpoint of {fill.__name__.replace('_', ' ')}"
    report([Result(case, Spread.of([wait]))])
