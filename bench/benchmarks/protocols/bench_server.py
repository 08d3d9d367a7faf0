"""Compares the AMQP server with RabbitMQ over loopback, both with default settings.

MiniBroker is one process with one busy thread and a storage thread; RabbitMQ uses both cores. The
load generator uses the remaining CPU time and sends pre-encoded frames. `bench_traffic.py` measures
throughput with messages as applications send them.
"""

from __future__ import annotations

import json
import time
from contextlib import ExitStack
from statistics import median, quantiles
from typing import TYPE_CHECKING, Any
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from minibroker.wire.amqp import spec

from ...harness.amqp_load import AmqpLoad, LoadConnection, cycle, latencies
from ...harness.race import Contender, Race, Result, Spread
from ...peers.servers.amqp_brokers import Brokers, resident_bytes
from .bench_management import LOGIN

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized

    Report = Callable[[list[Result]], None]

MESSAGES = 50_000
BY_CLIENTS = 2000
CYCLES = 200
IDLE = 2000
TIMED = 4000
RATE = 2000
ROUNDS = 9
LOOPS = ("asyncio", "uvloop")
VHOST = "%2F"


class LoadFactory:
    """A factory for `AmqpLoad` objects that closes them after the benchmark."""

    def __init__(self) -> None:
        self._made: list[AmqpLoad] = []

    def __call__(self, port: int, *, no_ack: bool = False) -> AmqpLoad:
        made = AmqpLoad(port, no_ack=no_ack)
        self._made.append(made)
        return made

    def close(self) -> None:
        """Close all load generators."""
        for each in self._made:
            each.close()


@pytest.fixture
def lines() -> Iterator[LoadFactory]:
    made = LoadFactory()
    yield made
    made.close()


def bench_identical_messages(
    brokers: Brokers, lines: LoadFactory, run_race: RunRace, sized: Sized
) -> None:
    """Send one transient message repeatedly to one queue with auto-ack, which is the best case."""
    number = sized(MESSAGES)

    def contender(name: str, port: int) -> Contender:
        line = lines(port, no_ack=True)
        line.consume()
        return Contender(name, lambda: line.transfer(number), number)

    ours = contender("MiniBroker", brokers.minibroker().port)
    theirs = contender("RabbitMQ", brokers.rabbitmq().port)
    run_race(Race("identical messages, auto-ack, one queue (best case)", ours, theirs), ROUNDS)


def bench_history_search(
    benchmark: BenchmarkFixture, brokers: Brokers, lines: LoadFactory, sized: Sized, report: Report
) -> None:
    """Measure a search of a full history: just after a burst that replaced it, and then again."""
    server = brokers.minibroker(api=True)
    line = lines(server.port)
    line.consume()
    request = Request(f"{server.management_url}/api/history?search=missing", headers=LOGIN)
    opener = build_opener(ProxyHandler({}))
    found: dict[str, list[float]] = {"first after a burst": [], "repeated": []}

    def turn() -> None:
        line.transfer(sized(MESSAGES))
        for milliseconds in found.values():
            start = time.perf_counter()
            with opener.open(request) as response:
                assert json.load(response)["stored"] >= min(sized(MESSAGES), 10_000)
            milliseconds.append(1000 * (time.perf_counter() - start))

    benchmark.pedantic(turn, rounds=ROUNDS)  # type: ignore[no-untyped-call]  # untyped
    report(
        [Result(f"history search, {case}, ms", Spread.of(times)) for case, times in found.items()]
    )


@pytest.mark.parametrize("loop", LOOPS)
def bench_latency(
    benchmark: BenchmarkFixture,
    brokers: Brokers,
    lines: LoadFactory,
    sized: Sized,
    report: Report,
    loop: str,
) -> None:
    """Compare median and p99 latency with RabbitMQ's at 2,000 messages per second."""
    number = sized(TIMED)
    found: dict[str, list[tuple[float, float]]] = {"ours": [], "theirs": []}
    made = {
        "ours": lines(brokers.minibroker(loop).port, no_ack=True),
        "theirs": lines(brokers.rabbitmq().port, no_ack=True),
    }
    for line in made.values():
        line.consume()

    def turn() -> None:
        for name, line in made.items():
            times = latencies(line, number, RATE)
            found[name].append((median(times), quantiles(times, n=100)[98]))

    benchmark.pedantic(turn, rounds=5)  # type: ignore[no-untyped-call]  # untyped
    for index, what in enumerate(("median", "p99")):
        ours = [each[index] for each in found["ours"]]
        theirs = [each[index] for each in found["theirs"]]
        case = f"latency at {RATE}/s, {what}, {loop}"
        report([Result.of_times(case, "RabbitMQ", ours, theirs, cost=True)])


# -- With real clients


def with_pika(port: int, number: int, stack: ExitStack) -> Callable[[], None]:
    """Return a function that publishes with pika, then consumes and acks."""
    pika = pytest.importorskip("pika")
    connection = pika.BlockingConnection(pika.URLParameters(f"amqp://127.0.0.1:{port}/{VHOST}"))
    stack.callback(connection.close)
    channel = connection.channel()
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.basic_qos(prefetch_count=100)

    def run() -> None:
        for _ in range(number):
            channel.basic_publish("", queue, b"x" * 100)
        for count, (method, _, _) in enumerate(channel.consume(queue), start=1):
            channel.basic_ack(method.delivery_tag)
            if count == number:
                break
        channel.cancel()

    return run


def with_kombu(port: int, number: int, stack: ExitStack) -> Callable[[], None]:
    """Return a function that publishes with Kombu, then consumes and acks."""
    kombu = pytest.importorskip("kombu")
    connection = kombu.Connection(f"amqp://guest:guest@127.0.0.1:{port}/{VHOST}")
    stack.callback(connection.close)
    queue = kombu.Queue(f"kombu-{time.time_ns()}", durable=False, channel=connection.channel())
    stack.callback(queue.delete)
    producer = connection.Producer()
    got: list[int] = []

    def take(_: object, message: Any) -> None:
        message.ack()
        got.append(1)

    consumer = connection.Consumer([queue], callbacks=[take], prefetch_count=100)

    def run() -> None:
        got.clear()
        for _ in range(number):
            producer.publish(b"x" * 100, routing_key=queue.name)
        with consumer:
            while len(got) < number:
                connection.drain_events(timeout=30)

    return run


@pytest.mark.parametrize("client", [with_pika, with_kombu], ids=["pika", "Kombu"])
def bench_clients(
    brokers: Brokers,
    run_race: RunRace,
    sized: Sized,
    client: Callable[[int, int, ExitStack], Callable[[], None]],
) -> None:
    number = sized(BY_CLIENTS)
    with ExitStack() as stack:
        ours = client(brokers.minibroker().port, number, stack)
        theirs = client(brokers.rabbitmq().port, number, stack)
        case = f"{client.__name__.replace('_', ' ')}, publish, consume, ack"
        peer = Contender("RabbitMQ", theirs, number)
        race = Race(case, Contender("MiniBroker", ours, number), peer)
        run_race(race, ROUNDS)


def bench_connections_that_come_and_go(brokers: Brokers, run_race: RunRace, sized: Sized) -> None:
    number = sized(CYCLES)

    def contender(name: str, port: int) -> Contender:
        def run() -> None:
            for _ in range(number):
                cycle(port, "churn")

        return Contender(name, run, number)

    ours = contender("MiniBroker", brokers.minibroker().port)
    theirs = contender("RabbitMQ", brokers.rabbitmq().port)
    run_race(Race("connect, declare, publish, close", ours, theirs), ROUNDS)


# -- Resource use


def bench_idle_connections(
    benchmark: BenchmarkFixture, brokers: Brokers, sized: Sized, report: Report
) -> None:
    """Measure the server's memory growth per idle connection with one channel, in KiB."""
    number = sized(IDLE)
    server = brokers.minibroker()
    found: list[float] = []

    def turn() -> None:
        before = resident_bytes(server.pid)
        links = [LoadConnection(server.port) for _ in range(number)]
        links[-1].call(spec.QueueDeclare("", exclusive=True))
        found.append((resident_bytes(server.pid) - before) / number / 1024)
        for link in links:
            link.close()

    benchmark.pedantic(turn, rounds=1)  # type: ignore[no-untyped-call]  # untyped
    report([Result(f"KiB per idle connection, {number} connections", Spread.of(found))])
