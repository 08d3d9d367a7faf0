"""The pytest plugin: fixtures, options and markers.

It is loaded by every run of pytest where MiniBroker is installed, so nothing else of MiniBroker is
imported before a test asks for a fixture: `--collect-only` costs 2 ms more.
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
"""Those that a report is about."""
HAS_PASSED = pytest.StashKey[bool]()
"""Of a test: how it went, for what looks at it at its end."""
MARKERS = (
    (
        "broker(profile=..., clock='system' or 'shared', memory_limit=..., blocked_timeout=..., "
        "data=True, strict=..., plugins=[...]): "
        "settings of the fixture `broker` for this test; see minibroker.testing.TestBroker"
    ),
    (
        "broker_lint(ignore=[...]): fail at the end of the test for queues that nobody reads, "
        "unroutable publishes and other mistakes"
    ),
)


def pytest_addoption(parser: pytest.Parser) -> None:
    """The options of the command line."""
    group = parser.getgroup("minibroker", "MiniBroker: a broker for tests")
    group.addoption(
        "--minibroker-profile",
        metavar="NAME",
        help="the RabbitMQ version that the broker behaves like, such as rabbitmq-4.2",
    )
    group.addoption(
        "--minibroker-lint",
        action="store_true",
        help="check the topology and the habits of every test that uses a broker, at its end",
    )
    group.addoption(
        "--minibroker-strict",
        action="store_true",
        help="fail tests for faults that never happened, and refuse what a RabbitMQ has only with "
        "a plugin: for new suites",
    )
    group.addoption(
        REAL,
        metavar="URL",
        help="run the tests on a real broker, such as amqp://guest:guest@localhost/tests; those "
        "that need more than a real broker can do are skipped",
    )

    parser.addini("minibroker_strict", "as --minibroker-strict", "bool")
    parser.addini(
        "minibroker_plugins",
        "the plugins that your RabbitMQ has, such as rabbitmq_delayed_message_exchange",
        "args",
    )
    parser.addini(
        "minibroker_patience",
        "seconds that each wait of the test kit may last where its call says nothing: 5",
    )
    parser.addini(
        "minibroker_lint_ignore",
        "what the lint ignores in every test, as unread-queue or unread-queue:audit*",
        "args",
    )
    parser.addini(
        "minibroker_lint_also",
        "rules that the lint asks in every test, though they are asked on request only",
        "args",
    )


def pytest_configure(config: pytest.Config) -> None:
    """The markers."""
    for line in MARKERS:
        config.addinivalue_line("markers", line)
    if patience := config.getini("minibroker_patience"):
        from .waiting.deadline import set_patience  # noqa: PLC0415 -- see above

        try:
            set_patience(float(patience))
        except ValueError as error:
            raise pytest.UsageError(f"minibroker_patience = {patience}: {error}") from None


def pytest_sessionstart(session: pytest.Session) -> None:
    """A real broker that is not there is told once, and not by each test."""
    if _reaches_out(session.config) and not hasattr(session.config, "workerinput"):
        from .real.pytest_option import begin  # noqa: PLC0415 -- see above

        begin(session.config)


def pytest_report_header(config: pytest.Config) -> str | None:
    """Which broker the tests run on, where it is a real one."""
    if not _reaches_out(config):
        return None
    from .real.pytest_option import header  # noqa: PLC0415 -- see above

    return header(config)


def _reaches_out(config: pytest.Config) -> bool:
    return bool(config.getoption(REAL)) and not config.getoption("collectonly")


def _makers(config: pytest.Config) -> Any:
    """The module that makes the fixtures: of our own broker, or of a real one."""
    if config.getoption(REAL):
        from .real import pytest_option  # noqa: PLC0415 -- see above

        return pytest_option
    from . import fixtures  # noqa: PLC0415 -- see above

    return fixtures


def _judge(request: pytest.FixtureRequest, used: Any) -> None:
    """Look for mistakes at the end of a test; a real broker does not tell enough for that."""
    if not request.config.getoption(REAL):
        _makers(request.config).judge(request, used, request.node.stash.get(HAS_PASSED, False))


@pytest.fixture
def broker_clock(request: pytest.FixtureRequest) -> ManualClock | RealClock:
    """The clock of `broker`: it stands still until the test moves it with `advance("30m")`."""
    made: ManualClock | RealClock = _makers(request.config).fresh_clock()
    return made


@pytest.fixture(scope="session")
def broker_topology() -> Callable[[Any], object] | None:
    """For you to define: a function that declares what every `broker` begins with.

    It is called once in a run with a `TestBroker`, whose state all others then begin with; on a
    real broker before each test.
    """
    return None


@pytest.fixture
def broker(
    request: pytest.FixtureRequest,
    broker_clock: ManualClock | RealClock,
    broker_topology: Callable[[Any], object] | None,
) -> Iterator[TestBroker | RealBroker]:
    """A broker in memory that only this test has; see `minibroker.testing.TestBroker`."""
    with _makers(request.config).fresh_broker(request, broker_clock, broker_topology) as made:
        yield made
        _judge(request, made)


@pytest.fixture
def broker_url(broker: TestBroker | RealBroker) -> str:
    """The AMQP URL of `broker`, which is served from a thread on a free port of 127.0.0.1."""
    return broker.url


@pytest.fixture
def broker_connection(request: pytest.FixtureRequest, broker: TestBroker) -> Iterator[Connection]:
    """A connection of `minibroker_client` to `broker`, in this process; to a real one, by URL."""
    from minibroker_client import Connection  # noqa: PLC0415 -- see above

    with Connection(broker.url if request.config.getoption(REAL) else broker) as connection:
        yield connection


@pytest.fixture(scope="session")
def broker_server(request: pytest.FixtureRequest) -> Iterator[TestBroker | RealBroker]:
    """One broker for all tests of this run, served; a test takes a `broker_vhost` of it."""
    with _makers(request.config).shared_broker(request) as made:
        yield made


@pytest.fixture
def broker_vhost(
    request: pytest.FixtureRequest, broker_server: TestBroker | RealBroker
) -> Iterator[TestVHost | RealBroker]:
    """A virtual host of `broker_server` that only this test has: `broker_vhost.url`."""
    with _makers(request.config).fresh_vhost(request, broker_server) as made:
        yield made
        _judge(request, made)


@pytest.fixture
def broker_localhost(broker: TestBroker | RealBroker) -> Iterator[None]:
    """While the test lasts, `amqp://localhost` is `broker` for the code of this process.

    `with broker.instead_of("amqp://rabbitmq"):` is the same for another address.
    """
    with broker.instead_of("amqp://localhost"):
        yield


@pytest.fixture
def broker_consumer(request: pytest.FixtureRequest) -> Iterator[Consumers]:
    """Runs a consumer in a thread until the test ends: `broker_consumer(work, broker_url)`.

    It returns when `work` consumes. What `work` raises, the test raises at its end, or by `stop()`
    of what this returned. See `minibroker.testing.consumers.Consumers`.
    """
    used = request.fixturenames
    name = "broker_vhost" if "broker_vhost" in used and "broker" not in used else "broker"
    with request.getfixturevalue(name).consumers() as run:
        yield run


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: Any) -> Any:
    """What the broker of a test that failed had seen, as a section of the report."""
    report = yield
    if call.when == "call":
        item.stash[HAS_PASSED] = report.passed
    used: dict[str, Any] = getattr(item, "funcargs", {})
    if report.failed and call.when == "call" and any(name in used for name in FIXTURES):
        from .assertions import Assertions  # noqa: PLC0415 -- see above

        for name in FIXTURES:
            # A project may have a fixture of its own with that name.
            if isinstance(asked := used.get(name), Assertions) and (text := asked._summary()):
                report.sections.append((f"what {name} saw", text))
    return report
