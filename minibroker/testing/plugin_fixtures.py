"""The definitions of the pytest fixtures. `plugin` registers them, and `fixtures` implements them.

Every pytest run imports this module, so the rules in `plugin` apply here, too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import pytest

from .plugin_state import HAS_PASSED, SHARED

if TYPE_CHECKING:
    from minibroker_client import Connection

    from ..clock import ManualClock
    from .consumers import Consumers
    from .kit_broker import TestBroker, TestVHost
    from .processes.supervised import ApplicationProcess
    from .real import RealBroker, RealClock

REAL = "--minibroker-real"
FIXTURES = ("broker", "broker_kit", "broker_vhost", "broker_server")
"""The fixtures that return a broker, or a part of one."""


def has_broker(item: pytest.Item) -> bool:
    """Return whether a test uses a broker of this plugin, and not a fixture of the same name."""
    definitions = getattr(getattr(item, "_fixtureinfo", None), "name2fixturedefs", {})
    used = (it for name in (*FIXTURES, "broker_consumer") for it in definitions.get(name, ())[-1:])
    return any(each.func.__module__ == __name__ for each in used)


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
    """The clock of `broker`, or of `broker_server` in a test that uses only that broker.

    It only moves when the test calls `advance`, as in `advance("30m")`.
    """
    value: ManualClock | RealClock = _fixture_module(request.config).clock_for(request)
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
def _broker_spare(
    request: pytest.FixtureRequest,
    broker_clock: ManualClock | RealClock,
    broker_topology: Callable[[Any], object] | None,
) -> Iterator[Callable[[], TestBroker | RealBroker]]:
    """A function that creates the test's broker, if `broker` is a fixture of the project."""
    create = partial(_fixture_module(request.config).fresh_broker, request)
    with ExitStack() as stack:
        yield cache(lambda: stack.enter_context(create(broker_clock, broker_topology)))


@pytest.fixture
def broker_kit(
    request: pytest.FixtureRequest,
    _broker_spare: Callable[[], TestBroker | RealBroker],
    broker: Any,
) -> Iterator[TestBroker | RealBroker]:
    """The test kit's broker for this test, even if the project has its own `broker` fixture."""
    if _is_broker(broker):
        yield broker
    else:
        yield _broker_spare()
        _check_after_test(request, _broker_spare())


def _is_broker(value: object) -> bool:
    from ..broker.broker import Broker  # noqa: PLC0415 -- lazy import
    from .assertions import Assertions  # noqa: PLC0415 -- lazy import

    return isinstance(value, Broker | Assertions)


@pytest.fixture
def broker_url(broker_kit: TestBroker | RealBroker) -> str:
    """The AMQP URL of `broker`, which listens on a free port of 127.0.0.1 in a
    background thread.
    """
    return broker_kit.url


@pytest.fixture
def broker_connection(
    request: pytest.FixtureRequest, broker_kit: TestBroker
) -> Iterator[Connection]:
    """A `minibroker_client` connection to `broker`: in-process, or by URL for a real broker."""
    from minibroker_client import Connection  # noqa: PLC0415 -- lazy import

    with Connection(broker_kit.url if request.config.getoption(REAL) else broker_kit) as connection:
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
def _broker_redirect(
    _broker_spare: Callable[[], TestBroker | RealBroker],
) -> Iterator[None]:
    """Redirect localhost while the project's own `broker` fixture is set up and torn down."""
    from .kit_broker import AMQP_PORT  # noqa: PLC0415 -- lazy import
    from .patches.addresses import redirected  # noqa: PLC0415 -- lazy import

    with redirected("localhost", AMQP_PORT, lambda: _broker_spare().port):
        yield


@pytest.fixture
def broker_localhost(
    _broker_redirect: None,
    broker_kit: TestBroker | RealBroker,
) -> Iterator[None]:
    """Redirect this process's connections for `amqp://localhost` to `broker` during the test.

    To include fixtures with a wider scope, set `minibroker_localhost` in the pytest configuration.
    For another address, use `with broker.instead_of("amqp://rabbitmq"):`.
    """
    with broker_kit.instead_of("amqp://localhost"):
        yield


@pytest.fixture
def broker_consumer(request: pytest.FixtureRequest) -> Iterator[Consumers]:
    """Run a consumer in a thread until the test ends: `broker_consumer(work, broker_url)`.

    The call returns once `work` is consuming. An exception from `work` is re-raised at the end of
    the test, or by the `stop()` method of the returned handle. See `minibroker.testing.Consumers`.
    """
    from .plugin_settings import expected_errors_of  # noqa: PLC0415 -- lazy import

    # Stop consumers before their patches are undone, or they could reconnect to the real broker.
    request.getfixturevalue("monkeypatch")
    used = request.fixturenames
    has_own = "broker_kit" in used or (
        "broker" in used and _is_broker(request.getfixturevalue("broker"))
    )
    name = next((each for each in ("broker_vhost", "broker_server") if each in used), "")
    if has_own or not name:
        shared = request.config.stash.get(SHARED, None)
        is_redirected = shared is not None and shared.serves_localhost
        name = "broker_server" if is_redirected and not has_own else "broker_kit"
    consumers = request.getfixturevalue(name).consumers()
    consumers._expected_errors = expected_errors_of(request.node)
    yield consumers
    consumers._close_in_teardown()


@pytest.fixture
def broker_process(
    request: pytest.FixtureRequest, broker_consumer: Consumers
) -> Iterator[Callable[..., ApplicationProcess]]:
    """Run an application as a process until the test ends: `broker_process("node worker.js")`.

    The call returns once the application is consuming. Its output is shown if the test fails. See
    `minibroker.testing.Consumers.process`.
    """
    yield broker_consumer.process
    for command in broker_consumer._commands():
        request.node.add_report_section("teardown", f"output of {command} at", command.output())
