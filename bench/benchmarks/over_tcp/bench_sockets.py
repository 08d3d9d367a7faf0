"""Compares the client over TCP (`minibroker://` and `amqp://`) with the clients of other brokers.

"End to end" means that the publisher, the consumer and the broker are separate processes that share
this machine's two cores, so the CPU cost of each one counts. These benchmarks send the messages of
`harness/messages.py`, except for the one with large bodies.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

import pytest

import minibroker_client

from ...harness.race import Contender, Race, Result, Spread
from ...peers.libraries.amqp_clients import Ours, Pika, WindowedPika
from ...peers.libraries.process_pair import ProcessPair
from ...peers.libraries.round_trip import RoundTrips
from ...peers.servers.amqp_brokers import Brokers, cpu_time, resident_bytes
from ...peers.servers.other_servers import OtherServer, SocketRelay

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized

    Report = Callable[[list[Result]], None]

OURS = 10_000
THEIRS = 5000
CONFIRMED = 2000
"""The messages of a publisher that waits for each confirm."""
LARGE = 100
MIB = 1 << 20
TRIPS = 1000
IDLE = 2000
ROUNDS = 7


@pytest.fixture
def closing() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def native(brokers: Brokers) -> str:
    """Return the server's `minibroker://` URL."""
    url: str = brokers.minibroker().url
    return url.replace("amqp://", "minibroker://", 1)


def pipeline_contender(
    closing: ExitStack, name: str, library: str, url: str, number: int
) -> Contender:
    """Return an end-to-end contender for one client library."""
    made = ProcessPair(library, url)
    closing.callback(made.close)
    return Contender(name, made.transfer, number, lambda: made.prepare(number))


@dataclass(frozen=True, slots=True)
class EndToEndCase:
    """An end-to-end comparison: our client on MiniBroker, and its peer."""

    scheme: str
    ours: str
    """A library name in `process_pair_child`, as is `theirs`."""
    theirs: str


NAMES = {
    "loop": "each publish confirmed",
    "batch": "batch()",
    "window": "confirm_window",
    "forget": "fire and forget",
    "pika": "pika on RabbitMQ, no confirms",
    "pika-confirms": "pika on RabbitMQ, each publish confirmed",
    "kombu": "Kombu on RabbitMQ, no confirms",
    "redis": "redis-py streams, pipelines of 100",
    "nats": "nats-py JetStream, batches of 100",
}
END_TO_END_CASES = [
    EndToEndCase("minibroker", "loop", "pika-confirms"),
    EndToEndCase("minibroker", "batch", "pika"),
    EndToEndCase("minibroker", "window", "pika"),
    EndToEndCase("minibroker", "forget", "pika"),
    EndToEndCase("amqp", "loop", "pika-confirms"),
    EndToEndCase("amqp", "batch", "pika"),
    EndToEndCase("minibroker", "batch", "kombu"),
    EndToEndCase("minibroker", "batch", "redis"),
    EndToEndCase("minibroker", "batch", "nats"),
]


@pytest.mark.parametrize(
    "way", END_TO_END_CASES, ids=lambda way: f"{way.scheme}-{way.ours}-{way.theirs}"
)
def bench_end_to_end(
    brokers: Brokers,
    closing: ExitStack,
    run_race: RunRace,
    sized: Sized,
    tmp_path: Path,
    way: EndToEndCase,
) -> None:
    our_number, their_number = (CONFIRMED, CONFIRMED) if way.ours == "loop" else (OURS, THEIRS)
    if way.theirs in {"redis", "nats"}:
        url, their_number = closing.enter_context(OtherServer(way.theirs, tmp_path)).url, OURS
    else:
        url = brokers.rabbitmq_url()
    own = native(brokers) if way.scheme == "minibroker" else brokers.minibroker().url
    case = f"{way.scheme}://, {NAMES[way.ours]}"
    ours = pipeline_contender(closing, case, way.ours, own, sized(our_number))
    theirs = pipeline_contender(closing, NAMES[way.theirs], way.theirs, url, sized(their_number))
    run_race(Race(f"{case}, end to end, acks", ours, theirs), ROUNDS)


def bench_whose_time(
    brokers: Brokers, closing: ExitStack, report: Report, sized: Sized,
    benchmark: BenchmarkFixture,
) -> None:  # fmt: skip
    """Measure each process's CPU time per message, end to end in a batch on `minibroker://`."""
    number = sized(10 * OURS)
    made = ProcessPair("batch", native(brokers))
    closing.callback(made.close)
    made.prepare(number)
    processes = {**made.processes, "broker": brokers.minibroker().pid}
    before = {name: cpu_time(pid) for name, pid in processes.items()}
    benchmark.pedantic(made.transfer, rounds=1)  # type: ignore[no-untyped-call]  # untyped
    report([
        Result(f"CPU us per message, {name}, {part}",
                Spread.of([(seconds - before[name][part]) / number * 1e6]))
        for name, pid in processes.items()
        for part, seconds in cpu_time(pid).items()
    ])  # fmt: skip


def bench_end_to_end_asyncio(
    brokers: Brokers, closing: ExitStack, run_race: RunRace, sized: Sized
) -> None:
    ours = pipeline_contender(closing, "native", "aio", native(brokers), sized(OURS // 3))
    theirs = pipeline_contender(
        closing, "aio-pika", "aio-pika", brokers.rabbitmq_url(), sized(THEIRS // 3)
    )
    run_race(Race("asyncio native, confirms and acks", ours, theirs), ROUNDS)


def bench_large_bodies(
    brokers: Brokers, closing: ExitStack, run_race: RunRace, sized: Sized
) -> None:
    number = sized(LARGE)
    made = ProcessPair("batch", native(brokers))
    closing.callback(made.close)
    pump = SocketRelay()
    closing.callback(pump.close)
    ours = Contender("native", made.transfer, number, lambda: made.prepare(number, MIB))
    theirs = Contender("socket relay", lambda: pump.transfer(number, MIB), number)
    run_race(Race("1 MiB bodies, batch(), end to end", ours, theirs), ROUNDS)


# -- amqp:// in one process, on RabbitMQ


def bench_publish(brokers: Brokers, closing: ExitStack, run_race: RunRace, sized: Sized) -> None:
    number, url = sized(10_000), brokers.rabbitmq_url()
    _race_filling(closing, run_race, number, Ours(url), Pika(url), "fire and forget")


def bench_confirms(brokers: Brokers, closing: ExitStack, run_race: RunRace, sized: Sized) -> None:
    number, url = sized(10_000), brokers.rabbitmq_url()
    ours, theirs = Ours(url, window=100), WindowedPika(url)
    case = "confirms, 100 outstanding"
    _race_filling(closing, run_race, number, ours, theirs, case)


def _race_filling(
    closing: ExitStack, run_race: RunRace, number: int, ours: Any, theirs: Any, case: str
) -> None:
    for each in (ours, theirs):
        closing.callback(each.close)
    contenders = [
        Contender(name, lambda each=each: each.fill(number), number, prepare=each.purge)  # type: ignore[misc]  # a lambda's default
        for name, each in (("amqp://", ours), ("pika", theirs))
    ]
    race = Race(f"amqp:// on RabbitMQ, {case}", contenders[0], contenders[1])
    run_race(race, ROUNDS)


def bench_consume(brokers: Brokers, closing: ExitStack, run_race: RunRace, sized: Sized) -> None:
    number, url = sized(10_000), brokers.rabbitmq_url()
    contenders = []
    for name, each in (("amqp://", Ours(url)), ("pika", Pika(url))):
        closing.callback(each.close)

        def prepare(each: Ours | Pika = each) -> None:
            each.purge()
            each.fill(number)

        contenders.append(
            Contender(name, lambda each=each: each.empty(number), number, prepare=prepare)  # type: ignore[misc]  # a lambda's default
        )
    case = "amqp:// on RabbitMQ, consume and ack, prefetch 100"
    run_race(Race(case, contenders[0], contenders[1]), ROUNDS)


# -- Latency and memory


def bench_round_trip(
    brokers: Brokers, closing: ExitStack, report: Report, sized: Sized,
    benchmark: BenchmarkFixture,
) -> None:  # fmt: skip
    number = sized(TRIPS)
    sides = {
        "native": RoundTrips("ours", native(brokers)),
        "native, fire and forget": RoundTrips("forget", native(brokers)),
        "amqp:// on RabbitMQ": RoundTrips("ours", brokers.rabbitmq_url()),
        "amqp:// on RabbitMQ, fire and forget": RoundTrips("forget", brokers.rabbitmq_url()),
        "pika": RoundTrips("pika", brokers.rabbitmq_url()),
    }
    for side in sides.values():
        closing.callback(side.close)
        side.times(number // 10)
    medians: dict[str, list[float]] = {name: [] for name in sides}

    def rounds() -> None:
        for _ in range(ROUNDS if benchmark.enabled else 1):
            for name, side in sides.items():
                medians[name].append(median(side.times(number)))

    benchmark.pedantic(rounds, rounds=1)  # type: ignore[no-untyped-call]  # untyped
    theirs = medians.pop("pika")
    for name, ours in medians.items():
        case = f"round trip, {name}, median"
        report([Result.of_times(case, NAMES["pika"], ours, theirs, cost=True)])


def bench_idle_connections(
    closing: ExitStack, report: Report, sized: Sized, benchmark: BenchmarkFixture, tmp_path: Path
) -> None:
    number = sized(IDLE)
    # Use a new broker: one that was busy reuses freed memory and would grow a third less.
    brokers = Brokers(tmp_path, tmp_path)
    closing.callback(brokers.close)
    server = brokers.minibroker()
    url = native(brokers)
    made: list[Any] = []

    def connect() -> None:
        for _ in range(number):
            connection = minibroker_client.Connection(url)
            closing.callback(connection.close)
            connection.default_channel.declare_queue("idle")
            made.append(connection)

    before = resident_bytes(server.pid)
    benchmark.pedantic(connect, rounds=1)  # type: ignore[no-untyped-call]  # untyped
    each = (resident_bytes(server.pid) - before) / number
    report([Result("bytes per idle native connection", Spread.of([each]))])
