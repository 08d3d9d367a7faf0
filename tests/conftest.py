"""Shared test configuration: Hypothesis profiles, the `integration` mark and server fixtures.

By default Hypothesis draws the same examples on every run and stores no files. `pytest
--hypothesis-profile=thorough` draws more examples, and new ones each time. The `brief` profile is
for a repeat run on the installed wheel or on another interpreter.

`make test` skips tests marked `integration`; `make test-all` includes them. This module adds the
mark based on a test's folder, its server parameter, or a fixture that uses `other_programs`. Tests
that kill processes set the mark themselves.

The `amqp_server` fixture runs a test against both MiniBroker and RabbitMQ.
"""

from __future__ import annotations

import gc
import logging
import os
import re
import sys
import uuid
import warnings
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING
from zlib import crc32

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from .external.servers import SERVERS
from .interop.needed import missing
from .interop.servers import AmqpServer, MiniBrokerServer, RabbitMQServer, rabbitmq_command
from .support import load_balancing
from .support.hanging import Watch

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

KINDS = ("minibroker", "rabbitmq")

TESTS = Path(__file__).parent
INTEGRATION = {
    TESTS / "external",
    TESTS / "interop",
    TESTS / "management" / "page",
    TESTS.parent / "bench",
}
"""Folders whose tests need other servers, a browser, or third-party clients."""
FULL = os.environ.get("MINIBROKER_FULL") == "1"
"""Whether to take the hours that a release may take."""
OTHERS = {"rabbitmq", *(server.kind for server in SERVERS)}
"""The servers of others, as parameters of tests name them."""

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


def pytest_configure(config: pytest.Config) -> None:
    if settings.get_current_profile_name() != "thorough":
        # It also draws constants of the modules that are imported by then, which depends on the
        # tests that this process has had before.
        providers._get_local_constants = lambda: providers._local_constants
    if hasattr(config, "workerinput"):  # a process of pytest-xdist
        config.pluginmanager.register(load_balancing)
        if sys.platform != "win32":  # the watchdog requires signals and `select` on a pipe
            Watch.current = Watch()
            config.pluginmanager.register(Watch.current)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """`make test` does not import the clients either: that takes seconds."""
    is_left_out = collection_path in INTEGRATION and config.option.markexpr == "not integration"
    return is_left_out or None


@cache
def _is_below_integration(path: Path) -> bool:
    return not INTEGRATION.isdisjoint(path.parents)


@pytest.hookimpl(tryfirst=True)  # before -m chooses
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    part, parts = map(int, config.option.part.split("/"))
    # By name: a test is in the same part whatever else there is.
    items[:] = [item for item in items if crc32(item.nodeid.encode()) % parts == part - 1]
    for item in items:
        if (
            _is_below_integration(item.path)
            or not OTHERS.isdisjoint(_words(item))
            or "other_programs" in getattr(item, "fixturenames", ())
        ):
            item.add_marker(pytest.mark.integration)


@pytest.fixture(scope="session")
def other_programs() -> None:
    """What a fixture asks for that starts a server of others."""


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Tests and their modules live to the end. To look for garbage among them takes as long as to
    collect them, and half a second in each test that collects garbage: so it is never done.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def _words(item: pytest.Item) -> set[str]:
    """The strings that a test is parametrized with."""
    call = getattr(item, "callspec", None)
    return set() if call is None else {v for v in call.params.values() if isinstance(v, str)}


@pytest.fixture(
    params=[pytest.param(1 if FULL else 5, marks=pytest.mark.integration, id="more"), 17]
)
def every(request: pytest.FixtureRequest) -> int:
    """Of the points that a test goes through it takes every 17th for `make test`, every 5th for
    `make integration`, and each one with MINIBROKER_FULL=1: `points[::every]`.
    """
    step: int = request.param
    return step


@pytest.fixture(scope="module")
def leaves_sockets() -> Iterator[None]:
    """For tests of libraries that leave sockets to the collector: they are collected here, where
    nobody minds, and not during a test that fails for a warning.
    """
    yield
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        gc.collect()


@pytest.fixture(autouse=True)
def _root_logger_as_it_was() -> Iterator[None]:
    """A worker of Celery sets its level and its handlers, and leaves them so."""
    root = logging.getLogger()
    level, handlers = root.level, list(root.handlers)
    yield
    if root.level != level:  # `setLevel` clears the cache of every logger
        root.setLevel(level)
    root.handlers[:] = handlers


def _wanted(session: pytest.Session) -> set[object]:
    """The kinds of servers that the collected tests are parametrized with."""
    return {word for item in session.items for word in _words(item) if word in KINDS}


@pytest.fixture(scope="session")
def amqp_servers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[str], AmqpServer]]:
    """`amqp_servers("rabbitmq")`: a server that all tests share, ready. It skips without one.

    RabbitMQ takes long to start: it begins at once, while the tests of MiniBroker run.
    """
    servers: dict[str, AmqpServer] = {}
    wanted = _wanted(request.session)
    if "rabbitmq" in wanted and rabbitmq_command().exists():
        servers["rabbitmq"] = RabbitMQServer(tmp_path_factory.mktemp("rabbitmq"))
        servers["rabbitmq"].begin()
    if "minibroker" in wanted:
        servers["minibroker"] = MiniBrokerServer(tmp_path_factory.mktemp("minibroker"))
        servers["minibroker"].begin()

    def ready(kind: str) -> AmqpServer:
        server = servers.get(kind)
        if server is None:
            missing(f"RabbitMQ ({rabbitmq_command()})")
        server.wait()
        return server

    yield ready
    for server in servers.values():
        server.close()
    if "minibroker" in servers:
        assert "Traceback" not in servers["minibroker"].log()


@pytest.fixture(scope="session", params=KINDS)
def amqp_server(
    request: pytest.FixtureRequest, amqp_servers: Callable[[str], AmqpServer]
) -> AmqpServer:
    """A server that all tests share, of each kind: end only what the test itself started on it."""
    return amqp_servers(request.param)


@pytest.fixture
def name(request: pytest.FixtureRequest) -> Callable[[str], str]:
    """`name("jobs")`: a name for a queue or an exchange that no other test or run uses."""
    test = re.sub(r"\W+", "-", request.node.name)[:60]
    run = uuid.uuid4().hex[:8]

    def unique(what: str) -> str:
        return f"{test}-{what}-{run}"

    return unique
