"""Measures the cost of waiting for confirms, and of reading one message at a time."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pytest

from minibroker_client import Connection, aio

from ...harness.compare_commits import COMMIT, HERE, RELEASE, extract
from ...harness.race import Contender, Race, Result
from ...peers.libraries.child_process import ChildProcess
from ...peers.servers.source_tree import ServerOfTree
from . import safe_defaults_child

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized
    from ...peers.servers.amqp_brokers import Brokers

    type Publisher = tuple[str, str]
    """A library's name, and a mode of `safe_defaults_child`."""
    type Comparison = tuple[str, Publisher]
    """A mode of this checkout, and its peer."""

BACKLOG = 2000
ROUNDS = 15
ORDER = {"order": 48699, "customer": "c1207", "total": 85.52}
MESSAGES = {"small": 1000, "large": 100}
"""The messages of one turn, by the size of their bodies."""
OURS = "this checkout"
SERVERS = ("minibroker", "amqp", "rabbitmq")


@dataclass(slots=True)
class Times:
    """A publisher's seconds per message in each round."""

    cpu: list[float] = field(default_factory=list)
    wall: list[float] = field(default_factory=list)


@dataclass(slots=True)
class Publishers:
    """One process for each library. The processes take turns to publish to one URL."""

    benchmark: BenchmarkFixture
    sized: Sized
    children: dict[str, ChildProcess]

    def compare(
        self, case: str, size: str, comparisons: list[Comparison], *, cost: bool = False
    ) -> list[Result]:
        """Run the rounds, and return a result for each comparison and each clock."""
        times = {each: Times() for mode, peer in comparisons for each in ((OURS, mode), peer)}
        order = list(times)

        def one_round() -> None:
            for publisher in order:
                cpu, wall = self._turn(publisher, size)
                times[publisher].cpu.append(cpu)
                times[publisher].wall.append(wall)
            order.reverse()

        self.benchmark.pedantic(one_round, rounds=ROUNDS)
        return [
            Result.of_times(
                f"{case}: {mode}, {clock}", ", ".join(peer),
                getattr(times[OURS, mode], clock), getattr(times[peer], clock), cost=cost,
            )
            for clock in ("cpu", "wall")
            for mode, peer in comparisons
        ]  # fmt: skip

    def _turn(self, publisher: Publisher, size: str) -> tuple[float, float]:
        library, mode = publisher
        self.children[library].send(size, self.sized(MESSAGES[size]), mode)
        cpu, wall = map(float, self.children[library].read().split())
        return cpu, wall


def start_child(stack: ExitStack, url: str, library: str, tree: Path = HERE) -> ChildProcess:
    child = stack.enter_context(closing(ChildProcess(safe_defaults_child, library, tree, url)))
    child.expect("ready")
    return child


@pytest.fixture(params=["memory", "file", "shared", "minibroker", "amqp", "rabbitmq"])
def kind(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    return name


@pytest.fixture
def url(kind: str, brokers: Brokers, directory: Path) -> str:
    urls: dict[str, Callable[[], str]] = {
        "memory": lambda: "memory://defaults",
        "file": (directory / "ours").as_uri,
        "shared": lambda: f"{directory.as_uri()}?shared=true",
        "minibroker": lambda: brokers.minibroker().url.replace("amqp://", "minibroker://", 1),
        "amqp": lambda: brokers.minibroker().url,
        "rabbitmq": brokers.rabbitmq_url,
    }
    return urls[kind]()


@pytest.fixture(scope="module")
def release_tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    tree = tmp_path_factory.mktemp("release")
    extract(COMMIT, tree)
    return tree


@pytest.fixture
def release_url(kind: str, url: str, directory: Path, release_tree: Path) -> Iterator[str]:
    """Yield the release's URL. It cannot share a data directory, or the native protocol."""
    if kind == "minibroker":
        with closing(ServerOfTree(directory / RELEASE, release_tree, durable=False)) as server:
            server.start()
            yield server.url.replace("amqp://", "minibroker://", 1)
    else:
        yield (directory / RELEASE).as_uri() if kind == "file" else url


def bench_publish_modes(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    kind: str,
    url: str,
) -> None:
    """Compare the cost of each way to publish with that of fire and forget."""
    modes = ["default", "batch()"] if kind in SERVERS else ["default", "batch()", "confirm_publish"]
    comparisons = [(mode, (OURS, "fire and forget")) for mode in modes]
    with ExitStack() as stack:
        children = {OURS: start_child(stack, url, "minibroker_client")}
        report(
            Publishers(benchmark, sized, children).compare(kind, "small", comparisons, cost=True)
        )


@pytest.mark.parametrize("size", MESSAGES)
@pytest.mark.parametrize("kind", ["memory", "file", *SERVERS])
def bench_publish_against_peers(  # noqa: PLR0913 -- fixtures
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    sized: Sized,
    release_tree: Path,
    kind: str,
    url: str,
    release_url: str,
    size: str,
) -> None:
    """Compare each way to publish with the latest release, and on a server with Kombu."""
    comparisons = [(mode, (RELEASE, mode)) for mode in ("default", "batch()", "confirm_window")]
    with ExitStack() as stack:
        children = {
            OURS: start_child(stack, url, "minibroker_client"),
            RELEASE: start_child(stack, release_url, "minibroker_client", release_tree),
        }
        if kind in SERVERS:
            children["Kombu"] = start_child(stack, url.replace("minibroker:", "amqp:", 1), "kombu")
            comparisons += [
                ("default", ("Kombu", "confirm_publish")),
                ("batch()", ("Kombu", "fire and forget")),
                ("batch()", (RELEASE, "default")),
            ]
        report(Publishers(benchmark, sized, children).compare(f"{kind}, {size}", size, comparisons))


def reading(stack: ExitStack, url: str, reader: str, prefetch: int, number: int) -> Contender:
    """Return a contender that reads and acks a backlog, with `get` or with an asyncio iterator."""
    name = f"{reader}-{prefetch}"
    queue = stack.enter_context(Connection(url)).SimpleQueue(name)
    if prefetch:
        queue.consumer.qos(prefetch_count=prefetch)

    def fill() -> None:
        queue.close()
        with queue.producer.batch():
            for _ in range(number):
                queue.put(ORDER)

    def get() -> None:
        for _ in range(number):
            queue.get(timeout=10).ack()

    async def iterate() -> None:
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            if prefetch:
                await channel.qos(prefetch)
            async with (await channel.declare_queue(name, durable=True)).iterator() as messages:
                for _ in range(number):
                    (await anext(messages)).ack()

    run = get if reader == "get" else lambda: asyncio.run(iterate())
    return Contender(f"a prefetch limit of {prefetch}", run, number, fill)


@pytest.mark.parametrize("reader", ["get", "iterator"])
def bench_reading_modes(run_race: RunRace, sized: Sized, kind: str, url: str, reader: str) -> None:
    """Compare reading without a prefetch limit and with one."""
    with ExitStack() as stack:
        default, limited = (reading(stack, url, reader, each, sized(BACKLOG)) for each in (0, 100))
        run_race(Race(f"{kind}: {reader}", default, limited, cost=True), 5)
