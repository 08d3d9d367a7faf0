"""Shared test configuration: Hypothesis profiles, plugins and server fixtures.

By default Hypothesis draws the same examples on every run and stores no files. `pytest
--hypothesis-profile=thorough` draws more examples, and new ones each time. The `brief` profile is
for a repeat run on the installed wheel or on another interpreter.

The `amqp_server` fixture runs a test against both MiniBroker and RabbitMQ.
"""

from __future__ import annotations

import gc
import logging
import os
import re
import socket
import sys
import tempfile
import uuid
import warnings
from pathlib import Path
from typing import TYPE_CHECKING
from zlib import crc32

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from minibroker.common.descriptors import raise_open_file_limit
from minibroker_client.transport import declaration_scope

from .support import load_balancing, quiet_reports, socket_leaks, tiers
from .support.budgets import Budgets
from .support.file_shares import FileShares
from .support.hanging import Watchdog
from .support.servers.base import AmqpServer
from .support.servers.kinds import create_server
from .support.servers.shared import POOL, shared_server

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

KINDS = ("minibroker", "rabbitmq")

FULL = os.environ.get("MINIBROKER_FULL") == "1"
"""Whether to run the exhaustive variants, which take hours, as before a release."""

# No deadline and no complaint about slow examples: a busy machine must not fail a test.
_ANY_MACHINE = settings(
    database=None, deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("repeatable", _ANY_MACHINE, max_examples=50, derandomize=True)
settings.register_profile("brief", _ANY_MACHINE, max_examples=10, derandomize=True)
settings.register_profile("thorough", _ANY_MACHINE, max_examples=2000, stateful_step_count=200)
settings.load_profile("repeatable")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--part", default="1/1", help="run a part of the tests: 2/3 is the second third"
    )
    parser.addoption("--budgets", metavar="TIER", help="print each folder's time and its budget")


def pytest_configure(config: pytest.Config) -> None:
    if settings.get_current_profile_name() != "thorough":
        # Hypothesis also draws constants from the modules imported so far, which would make its
        # examples depend on the tests that ran earlier in this process.
        providers._get_local_constants = lambda: providers._local_constants
    raise_open_file_limit()  # some tests open more than macOS's default of 256
    config.pluginmanager.register(POOL)
    config.pluginmanager.register(tiers)
    config.pluginmanager.register(socket_leaks)
    if config.option.budgets:
        config.pluginmanager.register(Budgets(config, config.option.budgets))
    worker = getattr(config, "workerinput", {})  # empty outside a pytest-xdist worker
    if config.getoption("dist", None) == "each" or "file_share" in worker:
        config.pluginmanager.register(FileShares())
    elif worker:
        config.pluginmanager.register(load_balancing)
    if worker:
        config.pluginmanager.register(quiet_reports)
        if sys.platform != "win32":  # the watchdog requires signals and `select` on a pipe
            Watchdog.current = Watchdog()
            config.pluginmanager.register(Watchdog.current)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    part, parts = map(int, config.option.part.split("/"))
    # Partition by name, so that a test stays in its part when other tests are added.
    items[:] = [item for item in items if crc32(item.nodeid.encode()) % parts == part - 1]


@pytest.fixture(scope="session")
def third_party_server() -> None:
    """Mark a test as `integration`. Fixtures that start a third-party server request this one."""


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exempt the collected tests and their modules from garbage collection.

    They live until the end of the run. Scanning them would double the collection time, and add
    half a second to each test that calls `gc.collect`.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(params=[pytest.param(1 if FULL else 5, marks=pytest.mark.full, id="more"), 17])
def every(request: pytest.FixtureRequest) -> int:
    """Return the step for sampling a long list of cases, as in `points[::every]`.

    The step is 17 on every change, and 5 in the full tier, or 1 with MINIBROKER_FULL=1.
    """
    step: int = request.param
    return step


@pytest.fixture(scope="module")
def collect_leaked_sockets() -> Iterator[None]:
    """Collect what third-party libraries leave open, after the module's tests.

    Otherwise a `ResourceWarning` would fail a later, unrelated test. This is for what
    support/socket_leaks.py does not cover, such as asyncio's transports and TLS sockets.
    """
    yield
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        gc.collect()


@pytest.fixture(autouse=True)
def _restore_root_logger() -> Iterator[None]:
    """Restore the root logger's level and handlers, which a Celery worker changes."""
    root = logging.getLogger()
    level, handlers = root.level, list(root.handlers)
    yield
    if root.level != level:  # `setLevel` clears the cache of every logger
        root.setLevel(level)
    root.handlers[:] = handlers


@pytest.fixture(scope="session", autouse=True)
def _skip_binding_waits() -> Iterator[None]:
    """Keep a new binding on SQS or Service Bus from taking five seconds in this process."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(declaration_scope, "sleep", lambda _: None)
        patch.setattr(declaration_scope, "async_sleep", _return_at_once)
        yield


async def _return_at_once(_: float) -> None:
    pass


@pytest.fixture(autouse=True)
def _forget_reply_queues() -> None:
    """Keep one test's `reply_to` from making another test's queue optional."""
    if (records := sys.modules.get("minibroker_client.transport.property_records")) is not None:
        records.reply_queues.clear()


@pytest.fixture(scope="module", autouse=True)
def _forget_logs_on_simulated_disks() -> Iterator[None]:
    """Keep a later fork from committing a log that a test has abandoned after a power cut."""
    yield
    if durability := sys.modules.get("minibroker.storage.commit.durability"):
        for log in list(durability._open_logs):
            if not isinstance(log._files, durability.LockedDirectory):
                durability._open_logs.discard(log)


@pytest.fixture(scope="session", autouse=True)
def _check_shared_broker_log() -> Iterator[None]:
    yield
    if server := POOL.started.get("minibroker"):
        server.close()
        assert "Traceback" not in server.log()


@pytest.fixture(scope="session", params=KINDS)
def amqp_server(request: pytest.FixtureRequest) -> AmqpServer:
    """Return the shared MiniBroker or RabbitMQ. Other tests may use it at the same time."""
    return shared_server(request.param)


@pytest.fixture
def fresh_amqp_server(tmp_path: Path) -> Iterator[AmqpServer]:
    """Yield a MiniBroker process with a data directory, which the test may stop and restart."""
    with create_server("minibroker", tmp_path) as server:
        yield server
    assert "Traceback" not in server.log()


@pytest.fixture
def short_tmp_path() -> Iterator[Path]:
    """Yield a directory for Unix sockets. On macOS, `tmp_path` exceeds their limit of 104 bytes."""
    if not hasattr(socket, "AF_UNIX"):
        pytest.skip("Windows has no Unix sockets")
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        yield Path(directory).resolve()


@pytest.fixture
def name(request: pytest.FixtureRequest) -> Callable[[str], str]:
    """Return a function that makes a queue or exchange name unique to this test and run."""
    test = re.sub(r"\W+", "-", request.node.name)[:60]
    run = uuid.uuid4().hex[:8]

    def unique(what: str) -> str:
        return f"{test}-{what}-{run}"

    return unique
