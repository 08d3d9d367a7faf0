"""Kombu's own integration tests pass after their imports are changed to `minibroker_client`."""

from __future__ import annotations

import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import pytest

from ...support.hanging import may_take_long
from ...support.servers.backends import MongoServer, MotoServer, RedisServer
from ...support.servers.shared import shared_server
from ..suites.runner import run_tests, source_of
from .catalogue import AMQP, OTHERS, VERSION, Run

if TYPE_CHECKING:
    from ...support.servers.backends import BackendServer

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
SERVERS: dict[str, type[BackendServer]] = {
    "redis": RedisServer, "sqs": MotoServer, "mongodb": MongoServer,
}  # fmt: skip
VARIABLES = {
    "amqp": ("RABBITMQ_HOST", "RABBITMQ_5672_TCP"),
    "redis": ("REDIS_HOST", "REDIS_6379_TCP"),
    "sqs": ("SQS_HOST", "SQS_PORT"),
    "mongodb": ("MONGODB_HOST", "MONGODB_27017_TCP"),
}
"""What Kombu's tests call host and port of a server."""
# Not those plugins of ours and of the environment that change how a suite runs.
OPTIONS = ["-p", "no:minibroker", "-p", "no:asyncio", "-W", "ignore", "-p", "as_kombu"]


@pytest.fixture(scope="session")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Kombu's tests, without Kombu, and ours beside them."""
    place = tmp_path_factory.mktemp("kombu") / "source"
    shutil.copytree(source_of("kombu", VERSION), place, ignore=shutil.ignore_patterns("kombu"))
    shutil.copy(HERE / "common_part.py", place / "t" / "integration" / "test_common_part.py")
    return place


@pytest.mark.parametrize("server", ["minibroker", "rabbitmq"])
def test_kombus_tests_pass_on_amqp(server: str, source: Path, tmp_path: Path) -> None:
    may_take_long()
    assert wrong(AMQP, source, place_of("amqp", shared_server(server).url), tmp_path) == ""


def test_kombus_common_tests_pass_on_other_transports(source: Path, tmp_path: Path) -> None:
    """All at once, as they wait most of their time."""
    may_take_long()
    with ExitStack() as stack:
        places = []
        for number, run in enumerate(OTHERS):
            directory = tmp_path / str(number)
            directory.mkdir()
            places.append((run, source, started(run.scheme, directory, stack), directory))
        with ThreadPoolExecutor(len(OTHERS)) as threads:
            found = list(threads.map(lambda each: wrong(*each), places))
    assert not any(found), "\n".join(found)


def started(scheme: str, directory: Path, stack: ExitStack) -> dict[str, str]:
    """Variables that say where a server is, which ends with the stack."""
    if scheme == "memory":
        return {"KOMBU_URL": "memory://", "KOMBU_INVALID_URL": "memory:///nowhere"}
    if scheme == "file":
        (taken := directory / "taken").touch()
        return {"KOMBU_URL": f"file://{directory}/a", "KOMBU_INVALID_URL": f"file://{taken}"}
    server = SERVERS[scheme](directory)
    stack.callback(server.close)
    server.start()
    return place_of(scheme, server.url)


def place_of(scheme: str, url: str) -> dict[str, str]:
    parts = urlsplit(url)
    return dict(zip(VARIABLES[scheme], (str(parts.hostname), str(parts.port)), strict=True))


def wrong(run: Run, source: Path, environment: dict[str, str], directory: Path) -> str:
    """What is not as the catalogue has it."""
    path = f"t/integration/{run.file}.py"
    environment["PYTHONPATH"] = os.pathsep.join(map(str, (HERE, ROOT, ROOT / "client")))
    options = [*OPTIONS, "-p", run.plugin]
    known = [f"{path}::{name}" for name in run.left_out]
    others = [f"--deselect={each}" for each in known]

    chosen = [path, "-k", run.chosen] if run.chosen else [path]
    arguments = [*options, *others, *chosen]
    outcome = run_tests(sys.executable, source, arguments, environment, directory)
    if outcome.failed or outcome.passed != run.passes:
        return f"{run.scheme}: {outcome.passed} of {run.passes} passed\n{outcome.output}"
    if known:  # one that passes is to be taken off the list
        arguments = [*options, "-p", "no:rerunfailures", *known]
        outcome = run_tests(sys.executable, source, arguments, environment, directory)
        if outcome.passed or len(outcome.failed) != len(known):
            return f"{run.scheme}: {outcome.passed} pass that are left out\n{outcome.output}"
    return ""
