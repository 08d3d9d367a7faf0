"""Compares the AMQP server with RabbitMQ over loopback, both with default settings.

MiniBroker is one process with one busy thread and a storage thread; RabbitMQ uses both cores. The
load generator uses the remaining CPU time and sends pre-encoded frames.
"""

from __future__ import annotations

import json
import subprocess
import sys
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
CONFIRMED = 20_000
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

    def __call__(self, port: int, *, durable: bool = False, no_ack: bool = False) -> AmqpLoad:
        made = AmqpLoad(port, durable=durable, no_ack=no_ack)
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


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("no_ack", [False, True], ids=["acks", "auto-ack"])
def bench_transient(
    brokers: Brokers, lines: LoadFactory, run_race: RunRace, sized: Sized, loop: str, no_ack: bool
) -> None:
    number = sized(MESSAGES)

    def contender(name: str, port: int) -> Contender:
        line = lines(port, no_ack=no_ack)
        line.consume()
        return Contender(name, lambda: line.transfer(number), number)

    how = "auto-ack" if no_ack else "prefetch 1,000, acks every 100"
    ours = contender("MiniBroker", brokers.minibroker(loop).port)
    theirs = contender("RabbitMQ", brokers.rabbitmq().port)
    plain = contender("MiniBroker, --history 0", brokers.minibroker(loop, history=False).port)
    peers = theirs, plain
    run_race(Race(f"transient, {how}, {loop}", ours, *peers), ROUNDS)


@pytest.mark.parametrize("loop", LOOPS)
def bench_transient_to_two_queues(
    brokers: Brokers, lines: LoadFactory, run_race: RunRace, sized: Sized, loop: str
) -> None:
    """Measure the history's cost when it cannot record consecutive messages in bulk."""
    number = sized(MESSAGES // 2)

    def contender(name: str, *, history: bool) -> Contender:
        port = brokers.minibroker(loop, history=history).port
        first, second = lines(port, no_ack=True), lines(port, no_ack=True)
        first.consume()
        second.consume()
        return Contender(name, lambda: first.transfer_alternating(second, number), 2 * number)

    ours = contender("MiniBroker", history=True)
    plain = contender("MiniBroker, --history 0", history=False)
    run_race(Race(f"transient, auto-ack, two queues, {loop}", ours, plain), ROUNDS)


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
def bench_persistent_with_confirms(
    brokers: Brokers, lines: LoadFactory, run_race: RunRace, sized: Sized, loop: str
) -> None:
    number = sized(CONFIRMED)

    def contender(name: str, port: int) -> Contender:
        line = lines(port, durable=True)
        line.confirm()
        return Contender(name, lambda: line.publish_confirmed(number), number)

    ours = contender("MiniBroker", brokers.minibroker(loop, durable=True).port)
    theirs = contender("RabbitMQ", brokers.rabbitmq().port)
    run_race(Race(f"persistent, confirms, {loop}", ours, theirs), ROUNDS)


@pytest.mark.parametrize("loop", LOOPS)
def bench_backlog_first(
    brokers: Brokers, lines: LoadFactory, run_race: RunRace, sized: Sized, loop: str
) -> None:
    number = sized(MESSAGES)

    def contender(name: str, port: int) -> Contender:
        def run() -> None:
            line = lines(port, no_ack=True)
            line.publish(number)
            line.wait_until_published()
            line.consume()
            line.receive(number)

        return Contender(name, run, number)

    ours = contender("MiniBroker", brokers.minibroker(loop).port)
    theirs = contender("RabbitMQ", brokers.rabbitmq().port)
    run_race(Race(f"publish a backlog, then drain it, {loop}", ours, theirs), ROUNDS)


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


def bench_start(benchmark: BenchmarkFixture, report: Report) -> None:
    """Measure the time from process start to the `ready` line, and the memory at that point."""
    seconds: list[float] = []
    memory: list[float] = []
    command = [sys.executable, "-m", "minibroker", "serve", "--port", "0", "--log-level", "error"]

    def turn() -> None:
        begun = time.perf_counter()
        process = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"ready")
        seconds.append(time.perf_counter() - begun)
        memory.append(resident_bytes(process.pid) / (1 << 20))
        process.terminate()
        process.wait()
        process.stdout.close()

    benchmark.pedantic(turn, rounds=9)  # type: ignore[no-untyped-call]  # untyped
    report(
        [
            Result("seconds from exec to ready", Spread.of(seconds)),
            Result("MiB resident, idle", Spread.of(memory)),
        ]
    )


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
