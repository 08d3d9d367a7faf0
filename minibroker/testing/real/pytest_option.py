"""The `--minibroker-real` option: one `RealServer` per pytest run, and the fixture factories.

`fixtures` has the same factory functions for the in-process broker.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest

from minibroker_client.exceptions import MiniBrokerClientError

from ..plugin_settings import marker_settings
from .real_broker import RealBroker
from .real_proxy import RealServer
from .skips import OPTION, RealClock, skip

WORKER_PLACEHOLDER = "{worker}"
"""The placeholder in the URL for the pytest-xdist worker name: `gw0`, `gw1`, ..."""
SERVER = pytest.StashKey[RealServer]()
IGNORED_OPTIONS = tuple(f"--minibroker-{each}" for each in ("profile", "clock", "lint", "strict"))
ALLOWED_MARKER_SETTINGS = {"clock", "expected_errors", "plugins", "strict"}
"""The settings of the `broker` marker that do not prevent running on a real broker."""


def connect_server(config: pytest.Config) -> None:
    """Connect to the broker before the first test. Raises `UsageError`, which aborts the run."""
    try:
        _server(config)
    except (OSError, ValueError) as error:
        raise pytest.UsageError(f"{OPTION}: {error}") from None


def report_header(config: pytest.Config) -> str:
    """Return the line in pytest's report header that names the broker."""
    server = _server(config)
    header = f"minibroker: running tests on {server.product}, {server.url}"
    header += "\nminibroker: the exceptions of tasks and handlers are not checked on a real broker"
    if ignored := ", ".join(filter(config.getoption, IGNORED_OPTIONS)):
        header += f"\nminibroker: ignored on a real broker: {ignored}"
    return header


def _server(config: pytest.Config) -> RealServer:
    if SERVER not in config.stash:
        config.stash[SERVER] = RealServer(_url(config))
        config.add_cleanup(config.stash[SERVER].close)
    return config.stash[SERVER]


def _url(config: pytest.Config) -> str:
    worker = getattr(config, "workerinput", {}).get("workerid")
    if worker is None:  # the xdist controller uses the URL of its first worker
        worker = "gw0" if config.getoption("dist", "no") != "no" else "master"
    return str(config.getoption(OPTION)).replace(WORKER_PLACEHOLDER, worker)


# -- Fixture factories


def clock_for(_: pytest.FixtureRequest) -> RealClock:
    """Create the clock for one test."""
    return RealClock()


@contextmanager
def fresh_broker(
    request: pytest.FixtureRequest, _: RealClock, topology: Callable[[RealBroker], object] | None
) -> Iterator[RealBroker]:
    """Create the broker for one test, or skip the test if its markers need MiniBroker."""
    settings = marker_settings(request.node)
    for name in settings.keys() - ALLOWED_MARKER_SETTINGS:
        skip(
            f"@pytest.mark.broker({name}={settings[name]!r})",
            "a test cannot configure a real broker",
        )
    _skip_if_linted(request)
    with _broker(request.config) as broker:
        if topology is not None:
            broker.apply_topology(topology)
        yield broker


def shared_broker(request: pytest.FixtureRequest) -> AbstractContextManager[RealBroker]:
    """Create the session-wide broker, which has its own proxy."""
    return _broker(request.config)


def fresh_vhost(
    request: pytest.FixtureRequest, _: RealBroker
) -> AbstractContextManager[RealBroker]:
    """Emulate a fresh virtual host by using the configured one and cleaning up after the test."""
    if "broker" in request.fixturenames:
        skip(
            "broker_vhost together with broker",
            "on a real broker, both fixtures are the same virtual host",
        )
    _skip_if_linted(request)
    return _broker(request.config)


def _skip_if_linted(request: pytest.FixtureRequest) -> None:
    if request.node.get_closest_marker("broker_lint") is not None:
        skip("broker_lint")


@contextmanager
def _broker(config: pytest.Config) -> Iterator[RealBroker]:
    try:
        server = _server(config)
        server.control.product()  # fails if the broker is no longer reachable
        with RealBroker(server) as broker:
            yield broker
    except (OSError, MiniBrokerClientError) as error:
        raise pytest.fail.Exception(f"{OPTION}: {error}", pytrace=False) from None
