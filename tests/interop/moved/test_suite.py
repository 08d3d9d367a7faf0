"""Kombu's own integration tests pass after their imports are changed to `minibroker_client`."""

from __future__ import annotations

import os
import shutil
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from ...support.hanging import disable_watchdog
from ...support.ports import refusing_port
from ...support.servers.kinds import create_server
from ...support.servers.shared import shared_server
from ..suites.runner import run_tests, source_of
from .catalogue import AMQP, OTHER_TRANSPORTS, VERSION, Run
from .redis_differences import DIFFERENCES, TOTAL, WITHOUT_ENVELOPE

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
PYTHONPATH = os.pathsep.join(map(str, (HERE, ROOT, ROOT / "client")))
SERVER_KINDS = {"redis": "redis", "sqs": "moto", "mongodb": "mongodb"}
VARIABLES = {
    "amqp": ("RABBITMQ_HOST", "RABBITMQ_5672_TCP"),
    "redis": ("REDIS_HOST", "REDIS_6379_TCP"),
    "sqs": ("SQS_HOST", "SQS_PORT"),
    "mongodb": ("MONGODB_HOST", "MONGODB_27017_TCP"),
}
"""The environment variables from which Kombu's tests read a server's host and port."""
# Disable the installed plugins that would change how the suite runs.
OPTIONS = ["-p", "no:minibroker", "-p", "no:asyncio", "-W", "ignore", "-p", "as_kombu"]


@pytest.fixture(scope="session")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Copy Kombu's source tree without the `kombu` package, and add `common_part.py`."""
    copy = tmp_path_factory.mktemp("kombu") / "source"
    shutil.copytree(source_of("kombu", VERSION), copy, ignore=shutil.ignore_patterns("kombu"))
    shutil.copy(HERE / "common_part.py", copy / "t" / "integration" / "test_common_part.py")
    with refusing_port() as port:  # the tests assume that nothing listens on port 12345
        for path in (copy / "t" / "integration").glob("*.py"):
            path.write_bytes(path.read_bytes().replace(b"localhost:12345", b"127.0.0.1:%d" % port))
        yield copy


@pytest.mark.sample("minibroker")
@pytest.mark.parametrize("server", ["minibroker", "rabbitmq"])
def test_kombus_tests_pass_on_amqp(server: str, source: Path, tmp_path: Path) -> None:
    disable_watchdog()
    assert (
        deviations(AMQP, source, address_variables("amqp", shared_server(server).url), tmp_path)
        == ""
    )


@pytest.mark.full
def test_kombus_common_tests_pass_on_other_transports(source: Path, tmp_path: Path) -> None:
    """Run the transports concurrently, because their tests mostly wait."""
    disable_watchdog()
    with ExitStack() as stack:
        jobs = []
        for number, run in enumerate(OTHER_TRANSPORTS):
            directory = tmp_path / str(number)
            directory.mkdir()
            jobs.append((run, source, start_server(run.scheme, directory, stack), directory))
        with ThreadPoolExecutor(len(OTHER_TRANSPORTS)) as threads:
            found = list(threads.map(lambda each: deviations(*each), jobs))
    assert not any(found), "\n".join(found)


@pytest.mark.full
@pytest.mark.parametrize("plugin", ["with_prefix", "with_envelope"])
def test_kombus_redis_tests_fail_only_for_documented_reasons(
    plugin: str, source: Path, tmp_path: Path
) -> None:
    disable_watchdog()
    known = DIFFERENCES if plugin == "with_envelope" else (*WITHOUT_ENVELOPE, *DIFFERENCES)
    arguments = [*OPTIONS, "-p", plugin, "-p", "no:rerunfailures", "t/integration/test_redis.py"]
    with ExitStack() as stack:
        environment = {**start_server("redis", tmp_path, stack), "PYTHONPATH": PYTHONPATH}
        outcome = run_tests(sys.executable, source, arguments, environment, tmp_path)
    causes = Counter(
        next((each.cause for each in known if each.explains(name)), f"{name}\n{traceback}")
        for name, traceback in outcome.failed.items()
    )
    assert causes == {each.cause: each.failures for each in known}, outcome.output
    assert outcome.passed + len(outcome.failed) == TOTAL


def start_server(scheme: str, directory: Path, stack: ExitStack) -> dict[str, str]:
    """Start a server on `stack` if required, and return the variables with its address."""
    if scheme == "memory":
        return {"KOMBU_URL": "memory://", "KOMBU_INVALID_URL": "memory:///nowhere"}
    if scheme == "file":
        (taken := directory / "taken").touch()
        return {"KOMBU_URL": f"file://{directory}/a", "KOMBU_INVALID_URL": f"file://{taken}"}
    server = stack.enter_context(create_server(SERVER_KINDS[scheme], directory))
    return address_variables(scheme, server.url)


def address_variables(scheme: str, url: str) -> dict[str, str]:
    parts = urlsplit(url)
    return dict(zip(VARIABLES[scheme], (str(parts.hostname), str(parts.port)), strict=True))


def deviations(run: Run, source: Path, environment: dict[str, str], directory: Path) -> str:
    """Run the tests and describe any deviation from the catalogue, or return an empty string."""
    path = f"t/integration/{run.file}.py"
    environment["PYTHONPATH"] = PYTHONPATH
    options = [*OPTIONS, "-p", run.plugin]
    known = [f"{path}::{name}" for name in run.expected_failures]
    others = [f"--deselect={each}" for each in known]

    selection = [path, "-k", run.selection] if run.selection else [path]
    arguments = [*options, *others, *selection]
    outcome = run_tests(sys.executable, source, arguments, environment, directory)
    if outcome.failed or outcome.passed != run.passes:
        return f"{run.scheme}: {outcome.passed} of {run.passes} passed\n{outcome.output}"
    if known:  # an expected failure that passes must be removed from the catalogue
        arguments = [*options, "-p", "no:rerunfailures", *known]
        outcome = run_tests(sys.executable, source, arguments, environment, directory)
        if outcome.passed or len(outcome.failed) != len(known):
            return f"{run.scheme}: {outcome.passed} expected failures passed\n{outcome.output}"
    return ""
