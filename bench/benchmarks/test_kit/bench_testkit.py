"""Compares the cost of isolating a test with the test kit and with RabbitMQ virtual hosts."""

from __future__ import annotations

import resource
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import pytest

from minibroker.testing import TestBroker

from ...conftest import DISK, repeat
from ...harness.race import Contender, Race, Result, Spread
from ...peers.servers import launchers
from ...peers.servers.amqp_brokers import require_rabbitmq
from ...peers.servers.managed_rabbitmq import ManagedRabbitMQ
from .isolated_suite import (
    TEST_KIT_FIXTURE,
    TESTS,
    Suite,
    management_api_fixture,
    rabbitmqctl_fixture,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import RunRace, Sized

    Clock = Callable[[], float]
    Report = Callable[[list[Result]], None]

pika: Any = pytest.importorskip("pika")

ROUNDS = 21
OUR_TESTS = 1000
THEIR_TESTS = 100
"""Fewer tests, because each takes much longer. The comparison is per test."""
RABBITMQCTL_TESTS = 3
"""The number of tests with `rabbitmqctl`, which takes seconds per test."""


@pytest.fixture(autouse=True)
def bytecode(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let subprocesses cache their bytecode, as they normally would."""
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)


def connect(url: str) -> None:
    """Open a connection with pika, and close it."""
    pika.BlockingConnection(pika.URLParameters(url)).close()


class _SelfTimed(Contender):
    """A contender whose `run` returns its own time in seconds. It is too long to need a warm-up."""

    __slots__ = ()

    def warm_up(self) -> None:
        pass

    def turn(self, clock: Clock = time.perf_counter) -> None:
        took = self.run()
        assert isinstance(took, float)
        self.seconds.append(took / self.units)


def _in_milliseconds(case: str, seconds: list[float]) -> Result:
    spread = Spread.of([each * 1000 for each in seconds])
    return Result(f"ms for {case}", spread)


# -- Absolute times


class Timed(Protocol):
    """A function that reports the milliseconds per call of `work`, with `units` calls per turn."""

    def __call__(
        self, case: str, work: Callable[[], object], units: int, clock: Clock = ...
    ) -> None: ...


@pytest.fixture
def timed(benchmark: BenchmarkFixture, report: Report, sized: Sized) -> Timed:
    def run(
        case: str,
        work: Callable[[], object],
        units: int,
        clock: Clock = time.perf_counter,
    ) -> None:
        number = sized(units)
        ours = Contender(case, lambda: [work() for _ in range(number)], number)
        ours.warm_up()
        repeat(benchmark, lambda: ours.turn(clock), ours.get_ready, ROUNDS)
        report([_in_milliseconds(case, ours.seconds)])

    return run


# Work that never blocks is measured in CPU time, which other processes barely affect.


def bench_a_fresh_broker(timed: Timed) -> None:
    case = "creating and closing a broker"
    timed(case, lambda: TestBroker().close(), 200, time.process_time)


def bench_a_fresh_broker_with_a_connection(timed: Timed) -> None:
    def work() -> None:
        with TestBroker() as broker:
            connect(broker.url)

    timed("a new broker and a pika connection", work, 20)


def bench_a_fresh_virtual_host(timed: Timed) -> None:
    with TestBroker() as broker:

        def work() -> None:
            with broker.fresh_vhost():
                pass

        timed("creating and deleting a virtual host", work, 200, time.process_time)


def bench_a_fresh_virtual_host_with_a_connection(timed: Timed) -> None:
    with TestBroker() as broker:

        def work() -> None:
            with broker.fresh_vhost() as vhost:
                connect(vhost.url)

        timed("a new virtual host and a pika connection", work, 20)


def bench_the_plugin_where_it_is_not_used(
    run_race: RunRace, report: Report, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Measure the plugin's small startup cost in CPU time, with other plugins disabled."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    (tmp_path / "test_nothing.py").write_text("def test_nothing(): pass\n", encoding="ascii")
    (tmp_path / "empty.py").write_text("", encoding="ascii")

    def collect(plugin: str) -> float:
        command = [sys.executable, "-m", "pytest", "-q", "--collect-only", "-p", plugin]
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run(command, cwd=tmp_path, stdout=subprocess.DEVNULL, check=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime

    ours = _SelfTimed("the plugin", lambda: collect("minibroker.testing.plugin"), 1)
    peer = _SelfTimed("an empty plugin", lambda: collect("empty"), 1)
    run_race(Race("pytest --collect-only", ours, peer), ROUNDS)
    costs = [one - other for one, other in zip(ours.seconds, peer.seconds, strict=True)]
    report([_in_milliseconds("loading the plugin in a run that does not use it", costs)])


# -- Compared with RabbitMQ


@pytest.fixture(scope="module")
def disk() -> Iterator[Path]:
    DISK.mkdir(exist_ok=True)
    made = Path(tempfile.mkdtemp(prefix="testkit-", dir=DISK))
    yield made
    shutil.rmtree(made)


@pytest.fixture(scope="module")
def rabbitmq(disk: Path, smoke: bool) -> Iterator[ManagedRabbitMQ]:
    directory = disk / "managed"
    directory.mkdir()
    made = ManagedRabbitMQ(directory)
    if smoke:
        made.environment |= launchers.FAST_CTL_ENVIRONMENT
    yield made
    made.close()


@pytest.mark.parametrize("client", TESTS)
def bench_isolated_tests(
    rabbitmq: ManagedRabbitMQ,
    run_race: RunRace,
    sized: Sized,
    tmp_path: Path,
    client: str,
    smoke: bool,
) -> None:
    """Run tests that each publish and consume one message in their own virtual host."""

    def contender(name: str, fixture: str, number: int) -> Contender:
        directory = tmp_path / name
        directory.mkdir()
        suite = Suite(directory, fixture, client)
        return _SelfTimed(name, lambda: suite.run(number), number)

    ours = contender("MiniBroker", TEST_KIT_FIXTURE, sized(OUR_TESTS))
    peer = contender(
        "RabbitMQ", management_api_fixture(rabbitmq.api, rabbitmq.amqp), sized(THEIR_TESTS)
    )
    ctl_fixture = rabbitmqctl_fixture(rabbitmq.command, rabbitmq.environment, rabbitmq.amqp)
    slow = contender("RabbitMQ, rabbitmqctl", ctl_fixture, sized(RABBITMQCTL_TESTS))
    case = f"one of {OUR_TESTS:,} isolated tests, {client}"
    peers = [peer, slow]
    if smoke and client != next(iter(TESTS)):
        peers.pop()  # the slow fixture is the same for every client
    run_race(Race(case, ours, *peers), rounds=3)


def bench_setting_up_and_tearing_down(
    rabbitmq: ManagedRabbitMQ, run_race: RunRace, sized: Sized
) -> None:
    """Measure only the isolation of a test, without any client connection."""
    hosts, brokers = sized(10), sized(100)

    def with_a_broker() -> None:
        for _ in range(brokers):
            with TestBroker() as broker:
                assert broker.url

    def with_a_virtual_host() -> None:
        for _ in range(hosts):
            with rabbitmq.vhosts.fresh():
                pass

    def with_the_command() -> None:
        rabbitmq.ctl("list_exchanges", "name")
        rabbitmq.ctl("list_queues", "name")

    ours = Contender("MiniBroker", with_a_broker, brokers)
    # RabbitMQ closes the idle API connection while rabbitmqctl runs, so each turn opens a new one.
    fresh = Contender(
        "RabbitMQ, new virtual host", with_a_virtual_host, hosts, prepare=rabbitmq.vhosts.close
    )
    cleared = Contender("RabbitMQ, listing with rabbitmqctl", with_the_command, 1)
    race = Race("test setup and teardown", ours, fresh, cleared)
    run_race(race, rounds=5)


def bench_start(benchmark: BenchmarkFixture, report: Report, disk: Path) -> None:
    """Measure the time until connections are accepted: in process, as a command, and RabbitMQ."""
    require_rabbitmq()
    seconds: dict[str, list[float]] = {}

    def note(name: str, start: Callable[[], object], close: Callable[[], object]) -> None:
        begun = time.perf_counter()
        start()
        seconds.setdefault(name, []).append(time.perf_counter() - begun)
        close()

    made: list[TestBroker] = []

    def serve() -> None:
        made.append(TestBroker())
        assert made[-1].url

    def turn() -> None:
        note("TestBroker().url", serve, lambda: made.pop().close())
        command = launchers.MiniBrokerServer(Path(tempfile.mkdtemp(dir=disk)))
        note("minibroker serve", command.start, command.close)
        if benchmark.enabled:  # takes seconds, and the benchmarks above already start RabbitMQ
            rabbitmq = launchers.RabbitMQServer(Path(tempfile.mkdtemp(dir=disk)))
            note("RabbitMQ", rabbitmq.start, rabbitmq.close)

    benchmark.pedantic(turn, rounds=3)  # type: ignore[no-untyped-call]  # untyped
    theirs = seconds.pop("RabbitMQ", [])
    if theirs:
        for name, ours in seconds.items():
            report([Result.of_times(f"startup of {name}", "RabbitMQ", ours, theirs)])
