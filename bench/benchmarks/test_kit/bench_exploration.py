"""Times `pytest --minibroker-explore` on the example projects, here and in the last release."""

from __future__ import annotations

import faulthandler
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from ...conftest import repeat
from ...harness.compare_commits import COMMIT, HERE, RELEASE, extract, search_path
from ...harness.race import Contender, Race, Result, Spread

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from pytest_benchmark.fixture import BenchmarkFixture

ASYNCIO, DJANGO = ["-ppytest_asyncio.plugin"], ["-ppytest_django.plugin"]
EXAMPLES = {
    "aio-pika-service": ASYNCIO,
    "celery-app": [],
    "django-celery": DJANGO,
    "fastapi-consumer": [],
    "faststream-service": ASYNCIO,
    "pika-worker": [],
}
"""The examples that use a test broker, with the plugins that they require."""
ROUNDS = {"django-celery": 3}
"""The other examples get one round, because they mostly wait for their own reconnect delays."""


class Exploration:
    """Explores a project with the MiniBroker of one source tree."""

    def __init__(self, tree: Path, project: Path) -> None:
        self._tree, self._project = tree, project
        self.points: list[int] = []
        self.failed: set[str] = set()
        """The tests that have failed in any round."""

    def _pytest(self, *options: str) -> str:
        environment = {
            **os.environ,
            "PYTHONPATH": search_path(self._tree),
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        }
        plugins = "-pminibroker.testing.plugin", *EXAMPLES[self._project.name]
        return subprocess.run(
            [sys.executable, "-m", "pytest", "-q", *plugins, *options],
            cwd=self._project, env=environment, capture_output=True, text=True, check=False,
        ).stdout  # fmt: skip

    def warm_up(self) -> None:
        """Run the tests once without faults, which compiles the modules."""
        self._pytest()

    def run(self) -> None:
        """Explore all tests, and record the result."""
        output = self._pytest("--minibroker-explore")
        found = re.search(r"(\d+) points? explored", output)
        assert found is not None, output
        self.points.append(int(found[1]))
        self.failed.update(re.findall(r"(?m)^FAILED (.+?)(?: - .*)?$", output))


@pytest.fixture
def load(request: pytest.FixtureRequest) -> Iterator[bool]:
    """Yield the parameter, and keep one process per core busy if it is true."""
    with ExitStack() as stack:
        for _ in range((os.cpu_count() or 1) * request.param):
            busy = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(busy.kill)
        yield request.param


@pytest.mark.parametrize(
    ("example", "load"),
    [
        *(pytest.param(each, False, id=each) for each in EXAMPLES),
        pytest.param("django-celery", True, id="django-celery-loaded"),
    ],
    indirect=["load"],
)
def bench_exploration(
    benchmark: BenchmarkFixture,
    report: Callable[[list[Result]], None],
    tmp_path: Path,
    example: str,
    load: bool,
) -> None:
    if not benchmark.enabled and example != next(iter(EXAMPLES)):
        pytest.skip("one example is enough for a smoke run")
    faulthandler.cancel_dump_traceback_later()  # a round takes minutes
    project = shutil.copytree(HERE / "examples/projects" / example, tmp_path / example)
    (release := tmp_path / "release").mkdir()
    extract(COMMIT, release)
    ours, theirs = Exploration(HERE, project), Exploration(release, project)
    ours.warm_up()
    theirs.warm_up()
    case = f"exploring {example}{', all cores busy' * load}"
    race = Race(case, Contender("this checkout", ours.run, 1), Contender(RELEASE, theirs.run, 1))
    repeat(benchmark, race.ours.turn, race.get_ready, ROUNDS.get(example, 1))
    report(race.finish())
    for name, each in (("this checkout", ours), (RELEASE, theirs)):
        report([Result(f"points in {case}, {name}", Spread.of(each.points))])
    assert ours.failed == theirs.failed
