"""The pytest plugin: fixtures, options and markers.

Every pytest run loads this module if MiniBroker is installed. The rest of MiniBroker is therefore
imported only when a test requests a fixture, and the plugin adds just 2 ms to `--collect-only`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from minibroker_client import Connection

    from ..clock import ManualClock
    from .consumers import Consumers
    from .kit_broker import TestBroker
    from .kit_vhost import TestVHost
    from .real import RealBroker, RealClock

REAL = "--minibroker-real"
FIXTURES = ("broker", "broker_vhost")
"""The fixtures whose activity is added to the report of a failed test."""
HAS_PASSED = pytest.StashKey[bool]()
"""Stores whether a test passed, for the checks that run during teardown."""
MARKERS = (
    (
        "broker(profile=..., clock='system' or 'shared', memory_limit=..., "
        "blocked_timeout=..., data=True, strict=..., plugins=[...]): configure the `broker` "
        "fixture for this test; see minibroker.testing.TestBroker"
    ),
    (
        "broker_lint(ignore=[...], also=[...]): at the end of the test, fail on unread "
        "queues, unroutable publishes and other lint findings"
    ),
)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the command-line and ini options."""
    group = parser.getgroup("minibroker", "MiniBroker test kit")
    group.addoption(
        "--minibroker-profile",
        metavar="NAME",
        help="the RabbitMQ version to emulate, such as rabbitmq-4.2",
    )
    group.addoption(
        "--minibroker-lint",
        action="store_true",
        help="run the lint rules at the end of every test that uses a broker",
    )
    group.addoption(
        "--minibroker-strict",
        action="store_true",
        help="fail tests whose faults never fired, and reject exchange types that require a "
        "RabbitMQ plugin (recommended for new test suites)",
    )
    group.addoption(
        REAL,
        metavar="URL",
        help="run the tests against a real broker, such as amqp://guest:guest@localhost/tests; "
        "tests that need MiniBroker-only features are skipped",
    )

    parser.addini("minibroker_strict", "same as --minibroker-strict", "bool")
    parser.addini(
        "minibroker_plugins",
        "the plugins enabled on your RabbitMQ, such as rabbitmq_delayed_message_exchange",
        "args",
    )
    parser.addini(
        "minibroker_timeout",
        "default timeout of the test kit's waits, in seconds (default: 5)",
    )
    parser.addini("minibroker_patience", "alias of minibroker_timeout")
    parser.addini(
        "minibroker_lint_ignore",
        "lint rules to ignore in every test, such as unread-queue or unread-queue:audit*",
        "args",
    )
    parser.addini(
        "minibroker_lint_also",
        "optional lint rules to enable in every test",
        "args",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the markers and apply the configured default timeout."""
    for line in MARKERS:
        config.addinivalue_line("markers", line)
    option = "minibroker_timeout" if config.getini("minibroker_timeout") else "minibroker_patience"
    if timeout := config.getini(option):
        from .waiting.deadline import set_default_timeout  # noqa: PLC0415 -- lazy import

        try:
            set_default_timeout(float(timeout))
        except ValueError as error:
            raise pytest.UsageError(f"{option} = {timeout}: {error}") from None


def pytest_sessionstart(session: pytest.Session) -> None:
    """Check the real broker up front, so that a failure is reported once and not by every test."""
    if _uses_real_broker(session.config) and not hasattr(session.config, "workerinput"):
        from .real.pytest_option import connect_server  # noqa: PLC0415 -- lazy import

        connect_server(session.config)


def pytest_report_header(config: pytest.Config) -> str | None:
    """Name the real broker in the report header, if the tests run against one."""
    if not _uses_real_broker(config):
        return None
    from .real.pytest_option import report_header  # noqa: PLC0415 -- lazy import

    return report_header(config)


def _uses_real_broker(config: pytest.Config) -> bool:
    return bool(config.getoption(REAL)) and not config.getoption("collectonly")


def _fixture_module(config: pytest.Config) -> Any:
    """Return the module that implements the fixtures, for MiniBroker or for a real broker."""
    if config.getoption(REAL):
        from .real import pytest_option  # noqa: PLC0415 -- lazy import

        return pytest_option
    from . import fixtures  # noqa: PLC0415 -- lazy import

    return fixtures


def _check_after_test(request: pytest.FixtureRequest, used: Any) -> None:
    """Run the end-of-test checks, except on a real broker, which exposes too little for them."""
    if not request.config.getoption(REAL):
        _fixture_module(request.config).check_after_test(
            request, used, request.node.stash.get(HAS_PASSED, False)
        )


@pytest.fixture
def broker_clock(request: pytest.FixtureRequest) -> ManualClock | RealClock:
    """The clock of `broker`. It only moves when the test calls `advance`, as in
    `advance("30m")`.
    """
    value: ManualClock | RealClock = _fixture_module(request.config).fresh_clock()
    return value


@pytest.fixture(scope="session")
def broker_topology() -> Callable[[Any], object] | None:
    """Override this fixture to return a function that declares every `broker`'s initial topology.

    The function is called once per session with a `TestBroker`, and each test's broker starts from
    a copy of the result. On a real broker it is called before each test.
    """
    return None


@pytest.fixture
def broker(
    request: pytest.FixtureRequest,
    broker_clock: ManualClock | RealClock,
    broker_topology: Callable[[Any], object] | None,
) -> Iterator[TestBroker | RealBroker]:
    """An in-memory broker for this test only; see `minibroker.testing.TestBroker`."""
    with _fixture_module(request.config).fresh_broker(
        request, broker_clock, broker_topology
    ) as value:
        yield value
        _check_after_test(request, value)


@pytest.fixture
def broker_url(broker: TestBroker | RealBroker) -> str:
    """The AMQP URL of `broker`, which listens on a free port of 127.0.0.1 in a
    background thread.
    """
    return broker.url


@pytest.fixture
def broker_connection(request: pytest.FixtureRequest, broker: TestBroker) -> Iterator[Connection]:
    """A `minibroker_client` connection to `broker`: in-process, or by URL for a real broker."""
    from minibroker_client import Connection  # noqa: PLC0415 -- lazy import

    with Connection(broker.url if request.config.getoption(REAL) else broker) as connection:
        yield connection


@pytest.fixture(scope="session")
def broker_server(request: pytest.FixtureRequest) -> Iterator[TestBroker | RealBroker]:
    """A broker shared by the whole test session. Use `broker_vhost` to isolate each test."""
    with _fixture_module(request.config).shared_broker(request) as value:
        yield value


@pytest.fixture
def broker_vhost(
    request: pytest.FixtureRequest, broker_server: TestBroker | RealBroker
) -> Iterator[TestVHost | RealBroker]:
    """A virtual host on `broker_server` for this test only. Connect to `broker_vhost.url`."""
    with _fixture_module(request.config).fresh_vhost(request, broker_server) as value:
        yield value
        _check_after_test(request, value)


@pytest.fixture
def broker_localhost(broker: TestBroker | RealBroker) -> Iterator[None]:
    """Redirect this process's connections for `amqp://localhost` to `broker` during the test.

    For another address, use `with broker.instead_of("amqp://rabbitmq"):`.
    """
    with broker.instead_of("amqp://localhost"):
        yield


@pytest.fixture
def broker_consumer(request: pytest.FixtureRequest) -> Iterator[Consumers]:
    """Run a consumer in a thread until the test ends: `broker_consumer(work, broker_url)`.

    The call returns once `work` is consuming. An exception from `work` is re-raised at the end of
    the test, or by the `stop()` method of the returned handle. See `minibroker.testing.Consumers`.
    """
    used = request.fixturenames
    name = "broker_vhost" if "broker_vhost" in used and "broker" not in used else "broker"
    with request.getfixturevalue(name).consumers() as run:
        yield run


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: Any) -> Any:
    """Add a summary of the broker's activity to the report of a failed test."""
    report = yield
    if call.when == "call":
        item.stash[HAS_PASSED] = report.passed
    used: dict[str, Any] = getattr(item, "funcargs", {})
    if report.failed and call.when == "call" and any(name in used for name in FIXTURES):
        from .assertions import Assertions  # noqa: PLC0415 -- lazy import

        for name in FIXTURES:
            # A project may define its own fixture with the same name.
            if isinstance(fixture := used.get(name), Assertions) and (text := fixture._summary()):
                report.sections.append((f"{name} activity", text))
    return report
