"""Shared fixtures: races run by pytest-benchmark, and one table of all results.

pytest-benchmark drives the rounds and shows our times in its own table; the peers run between its
rounds. `--benchmark-json=FILE` writes both sets of results. No benchmark fails because of a timing.
"""

from __future__ import annotations

import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import pytest

from .harness.race import Race, Result, table
from .harness.ranking import Standing, ranking
from .peers.libraries.in_memory_clients import Client, Library
from .peers.servers.amqp_brokers import Brokers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

FINDINGS = pytest.StashKey[list[Result]]()
RANKING = pytest.StashKey[list[Standing]]()
DISK = Path(__file__).parent.parent / ".benchmarks"
"""The directory for files that benchmarks write. Git ignores it."""
SMOKE = 50
"""With `--benchmark-disable`, each benchmark runs once, with its size divided by this factor."""


def repeat(
    benchmark: BenchmarkFixture,
    work: Callable[[], object],
    prepare: Callable[[], object],
    rounds: int,
) -> None:
    """Let pytest-benchmark time `work`, with `prepare` before each round."""

    def setup() -> None:
        prepare()  # pytest-benchmark would treat a return value as arguments for `work`

    benchmark.pedantic(work, setup=setup, rounds=rounds)  # type: ignore[no-untyped-call]  # untyped


class RunRace(Protocol):
    """A function that runs a race and reports its results."""

    def __call__(self, race: Race, rounds: int = 21) -> None: ...


class Sized(Protocol):
    """A function that scales a workload size for this run."""

    def __call__(self, units: int) -> int: ...


class OpenClient(Protocol):
    """A function that opens a client of either library, closed after the benchmark."""

    def __call__(
        self, library: Library, exchange_type: str = "direct", queues: int = 1
    ) -> Client: ...


def is_smoke_run(config: pytest.Config) -> bool:
    """Return whether the benchmarks run without being measured."""
    return bool(config.option.benchmark_disable and not config.option.benchmark_enable)


@pytest.fixture(scope="session")
def smoke(pytestconfig: pytest.Config) -> bool:
    """Return whether the benchmarks run without being measured."""
    return is_smoke_run(pytestconfig)


@pytest.fixture
def sized(benchmark: BenchmarkFixture) -> Sized:
    """Return a function that keeps a size as given, or reduces it for a smoke run."""
    return lambda units: units if benchmark.enabled else max(units // SMOKE, 1)


@pytest.fixture
def report(
    benchmark: BenchmarkFixture, pytestconfig: pytest.Config
) -> Callable[[list[Result]], None]:
    """Return a function that adds results to the table and to the `--benchmark-json` output."""

    def add(findings: list[Result]) -> None:
        if not benchmark.enabled:
            return
        pytestconfig.stash.setdefault(FINDINGS, []).extend(findings)
        for finding in findings:
            benchmark.extra_info[f"{finding.case} against {finding.peer}"] = {
                "median": finding.value.median,
                "quartiles": [finding.value.low, finding.value.high],
                "seconds": [finding.ours, finding.theirs],
                "kind": finding.kind,
            }

    return add


@pytest.fixture
def run_race(benchmark: BenchmarkFixture, report: Callable[[list[Result]], None]) -> RunRace:
    """Return a function that runs a race in pytest-benchmark's rounds."""

    def run(race: Race, rounds: int = 21) -> None:
        if benchmark.enabled:
            race.warm_up()
        repeat(benchmark, race.ours.turn, race.get_ready, rounds)
        report(race.finish())

    return run


@pytest.fixture
def directory() -> Iterator[Path]:
    """Yield a temporary directory on the repository's disk, because /tmp may be in memory."""
    DISK.mkdir(exist_ok=True)
    made = Path(tempfile.mkdtemp(prefix="log-", dir=DISK))
    yield made
    shutil.rmtree(made)


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory, smoke: bool) -> Iterator[Brokers]:
    """Yield the servers shared by one module's benchmarks, with data on the repository's disk."""
    DISK.mkdir(exist_ok=True)
    disk = Path(tempfile.mkdtemp(prefix="brokers-", dir=DISK))
    made = Brokers(tmp_path_factory.mktemp("brokers"), disk, smoke=smoke)
    yield made
    made.close()
    shutil.rmtree(disk)


@pytest.fixture
def open_client() -> Iterator[OpenClient]:
    """Yield a function that opens a client of either library."""
    with ExitStack() as stack:

        def opened(library: Library, exchange_type: str = "direct", queues: int = 1) -> Client:
            client = Client(library, exchange_type, queues)
            stack.callback(client.close)
            return client

        yield opened


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, config: pytest.Config
) -> None:
    """Print the tables of results after pytest-benchmark's table."""
    if standings := config.stash.get(RANKING, []):
        terminalreporter.section("everyday calls: the peer's time divided by ours, worst first")
        for line in ranking(standings):
            terminalreporter.write_line(line)
    findings = config.stash.get(FINDINGS, [])
    if not findings:
        return
    terminalreporter.section("side by side, median of the rounds")
    for line in table(findings):
        terminalreporter.write_line(line)
    terminalreporter.write_line(
        "speedup: peer / ours; relative cost: ours / peer; absolute: the case names the unit"
    )
