"""Compares the client with Kombu on each backend's server: publish, then consume and ack.

Everything except the server runs in this process. In each round, each side connects, declares a
queue, publishes messages and consumes them. Publishing and consuming are compared separately, round
by round, and every message must arrive exactly once.
"""

from __future__ import annotations

import gc
import shutil
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from ...conftest import DISK
from ...harness.race import Result
from ...peers.libraries.backend_clients import PREFETCH, WINDOW, numbered_bodies
from ...peers.servers.backends import BACKENDS, Backend, ClientFactories, start_backend

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized
    from ...peers.libraries.backend_clients import BackendClient

    Report = Callable[[list[Result]], None]

ROUNDS = 7
pytestmark = pytest.mark.filterwarnings("default")  # Kombu and the backend libraries emit warnings


class Side:
    """One contender, with its time per message in each round."""

    def __init__(self, opens: Callable[[], BackendClient], bodies: list[bytes]) -> None:
        self._opens = opens
        self._bodies = bodies
        self.publishing: list[float] = []
        self.consuming: list[float] = []

    def round(self) -> None:
        """Publish and consume all messages on a new connection.

        The first message is not timed, so that lazy initialization is excluded.
        """
        first, *others = self._bodies
        end = self._opens()
        try:
            end.publish([first])
            got = list(end.consume(1))
            gc.collect()
            begun = time.perf_counter()
            end.publish(others)
            published = time.perf_counter()
            got += end.consume(len(others))
            consumed = time.perf_counter()
        finally:
            end.close()
        assert sorted(got) == self._bodies
        self.publishing.append((published - begun) / len(others))
        self.consuming.append((consumed - published) / len(others))

    def clear(self) -> None:
        """Discard the measurements so far."""
        self.publishing.clear()
        self.consuming.clear()


class Sides:
    """All contenders for one backend, and their results."""

    def __init__(self, backend: Backend, ends: ClientFactories, bodies: list[bytes]) -> None:
        self._backend = backend
        self._ours = Side(ends.ours, bodies)
        self._windowed = Side(ends.windowed, bodies)
        self._theirs = Side(ends.theirs, bodies)
        self._all = [self._theirs, self._ours, self._windowed]
        self._their_window = self._theirs
        if ends.their_window is not None:
            self._their_window = Side(ends.their_window, bodies)
            self._all.append(self._their_window)

    def run(self, rounds: int, *, warm_up: bool) -> None:
        """Run the contenders in turns, reversing the order each round."""
        if warm_up:
            for side in self._all:
                side.round()
                side.clear()
        for number in range(rounds):
            for side in self._all if number % 2 else reversed(self._all):
                side.round()

    def findings(self) -> list[Result]:
        """Return one result per comparison."""
        ours, theirs = self._ours, self._theirs
        windowed, their_window = self._windowed.publishing, self._their_window.publishing
        window = f"publish, {WINDOW} confirms outstanding"
        consume = f"consume and ack, prefetch {PREFETCH}"
        together = f"{consume}, acks in batches of {WINDOW}"
        return [
            self._finding("publish", ours.publishing, theirs.publishing),
            self._finding(window, windowed, their_window),
            self._finding(consume, ours.consuming, theirs.consuming),
            self._finding(together, self._windowed.consuming, theirs.consuming),
        ]

    def _finding(self, case: str, ours: list[float], theirs: list[float]) -> Result:
        return Result.of_times(f"{self._backend.name}: {case}", self._backend.peer, ours, theirs)


@pytest.fixture
def place() -> Iterator[Path]:
    """Yield a directory for a server's data, on the same disk as the repository."""
    DISK.mkdir(exist_ok=True)
    made = Path(tempfile.mkdtemp(prefix="system-", dir=DISK))
    yield made
    shutil.rmtree(made)


@pytest.fixture
def closing() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.parametrize("backend", BACKENDS, ids=lambda each: f"{each.name}-{each.peer}")
def bench_backend(  # noqa: PLR0913 -- fixtures
    place: Path, closing: ExitStack, monkeypatch: pytest.MonkeyPatch, report: Report,
    sized: Sized, benchmark: BenchmarkFixture, backend: Backend,
) -> None:  # fmt: skip
    ends = start_backend(backend, place, closing, monkeypatch)
    sides = Sides(backend, ends, numbered_bodies(max(sized(backend.number), 2)))
    measured = benchmark.enabled

    def rounds() -> None:
        sides.run(ROUNDS if measured else 1, warm_up=measured)

    benchmark.pedantic(rounds, rounds=1)  # type: ignore[no-untyped-call]  # untyped
    report(sides.findings())
