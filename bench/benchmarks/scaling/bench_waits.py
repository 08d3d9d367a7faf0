"""Measures a client's longest wait while another client moves 100,000 messages on the server.

Times are wall-clock times and include every cause of delay: the lock, the storage thread and the
garbage collector.
"""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection, Consumer, Producer, Queue

from ...harness.race import Result, Spread

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized
    from ...peers.servers.amqp_brokers import Brokers

    Work = Callable[[], object]
    Prepare = Callable[[Queue, Queue, int], Work]

NUMBER = 100_000
ROUNDS = 3
OTHER_CLIENT = """
import select, sys, time
from minibroker_client import Connection, Queue
# Without confirms, a publish and a get make one round trip together.
with Connection(sys.argv[1], transport_options={"confirm_publish": False}) as connection:
    queue = Queue("", exclusive=True, durable=False)(connection.default_channel)
    queue.declare()
    publish, longest = connection.Producer(routing_key=queue.name).publish, 0
    print("ready", flush=True)
    while not select.select([sys.stdin], [], [], 0.001)[0]:
        begun = time.perf_counter()
        publish(b"")
        queue.get(no_ack=True)
        longest = max(longest, time.perf_counter() - begun)
print(longest)
"""


@contextmanager
def other_client(url: str, waits: list[float]) -> Iterator[None]:
    """Run a process that publishes and gets in a loop, and append its longest wait to `waits`."""
    command = [sys.executable, "-c", OTHER_CLIENT, url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == b"ready\n"
        yield
        waits.append(float(child.communicate()[0]))


def size(queue: Queue) -> int:
    return queue.queue_declare(passive=True).message_count


def fill(queue: Queue, number: int, **properties: Any) -> None:
    producer = Producer(queue.channel, routing_key=queue.name)
    with producer.batch():
        for _ in range(number):
            producer.publish(bytes(100), **properties)
    size(queue)  # a round trip, because a transaction's publishes have no confirms


def until_full(queue: Queue, number: int) -> None:
    while size(queue) < number:
        time.sleep(0.05)


def consume(queue: Queue, number: int) -> None:
    """Consume `number` messages without acking them."""
    left = [None] * number
    with Consumer(queue.channel, queue, on_message=lambda _: left.pop()):
        while left:
            queue.channel.connection.drain_events(timeout=60)


def expiry(queue: Queue, dead: Queue, number: int) -> Work:
    """Dead-letter expired messages all at once, by fetching the unexpired one in front of them."""
    fill(queue, 1)
    fill(queue, number, expiration=0.001)

    def work() -> None:
        queue.get(no_ack=True)
        until_full(dead, number)

    return work


def delivering(queue: Queue, _: Queue, number: int) -> Work:
    """Deliver all messages to a consumer without a prefetch limit."""
    fill(queue, number)
    return lambda: consume(queue, number)


def requeuing(queue: Queue, _: Queue, number: int) -> Work:
    fill(queue, number)
    consume(queue, number)

    def work() -> None:
        queue.channel.nack(0, True, True)
        until_full(queue, number)

    return work


def rejecting(queue: Queue, dead: Queue, number: int) -> Work:
    fill(queue, number)
    consume(queue, number)

    def work() -> None:
        queue.channel.nack(0, True, False)
        until_full(dead, number)

    return work


def commit(queue: Queue, _: Queue, number: int) -> Work:
    queue.channel.tx_select()
    fill(queue, number)
    return queue.channel.tx_commit


@pytest.mark.parametrize("durable", [False, True], ids=["memory", "log"])
@pytest.mark.parametrize("prepare", [expiry, delivering, requeuing, rejecting, commit])
def bench_waits(
    brokers: Brokers, prepare: Prepare, durable: bool, report: Callable[[list[Result]], None],
    sized: Sized, benchmark: BenchmarkFixture,
) -> None:  # fmt: skip
    number, url = sized(NUMBER), brokers.minibroker(durable=durable).url
    dead_lettering = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "waits-dead"}
    waits: list[float] = []

    def once() -> None:
        with Connection(url) as connection:
            queues = [
                each(connection.default_channel)
                for each in (Queue("waits", queue_arguments=dead_lettering), Queue("waits-dead"))
            ]
            for queue in queues:
                queue.declare()
            work = prepare(queues[0], queues[1], number)
            with other_client(url, waits):
                work()
            for queue in queues:
                queue.delete()

    benchmark.pedantic(once, rounds=ROUNDS)  # type: ignore[no-untyped-call]  # untyped
    where = ", on disk" if durable else ""
    case = f"longest wait in seconds, {prepare.__name__.replace('_', ' ')}{where}"
    report([Result(case, Spread.of(waits))])
