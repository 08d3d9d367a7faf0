"""The option `--minibroker-real`: one server for a run of pytest, and what its fixtures make.

`fixtures` has the same functions for a broker of our own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest

from minibroker_client.exceptions import MiniBrokerClientError

from ..fixtures import marked
from .real_broker import RealBroker
from .server import RealServer
from .skips import OPTION, RealClock, skip

WORKER = "{worker}"
"""Stands in the URL for the name of a process of pytest-xdist: `gw0`, `gw1`, ..."""
SERVER = pytest.StashKey[RealServer]()
HARMLESS = {"clock", "plugins", "strict"}
"""Settings of the marker that say nothing against a real broker."""


def begin(config: pytest.Config) -> None:
    """Reach the broker before the first test. Raises UsageError, which ends the run."""
    try:
        _server(config)
    except (OSError, ValueError) as error:
        raise pytest.UsageError(f"{OPTION}: {error}") from None


def header(config: pytest.Config) -> str:
    """The line of the report that tells which broker it is."""
    server = _server(config)
    return f"minibroker: the tests run on {server.product}, {server.url}"


def _server(config: pytest.Config) -> RealServer:
    if SERVER not in config.stash:
        config.stash[SERVER] = RealServer(_url(config))
        config.add_cleanup(config.stash[SERVER].close)
    return config.stash[SERVER]


def _url(config: pytest.Config) -> str:
    worker = getattr(config, "workerinput", {}).get("workerid")
    if worker is None:  # the one that starts all others looks where the first of them will
        worker = "gw0" if config.getoption("dist", "no") != "no" else "master"
    return str(config.getoption(OPTION)).replace(WORKER, worker)


# -- what the fixtures make


def fresh_clock() -> RealClock:
    """The clock of one test."""
    return RealClock()


@contextmanager
def fresh_broker(
    request: pytest.FixtureRequest, _: RealClock, topology: Callable[[RealBroker], object] | None
) -> Iterator[RealBroker]:
    """The broker of one test, unless its markers want what a real one cannot do."""
    settings = marked(request)
    for name in settings.keys() - HARMLESS:
        skip(f"@pytest.mark.broker({name}={settings[name]!r})", "a real broker is as it is")
    _refuse_lint(request)
    with _broker(request.config) as made:
        if topology is not None:
            made.begin_with(topology)
        yield made


def shared_broker(request: pytest.FixtureRequest) -> AbstractContextManager[RealBroker]:
    """What all tests of a run share: a proxy of its own."""
    return _broker(request.config)


def fresh_vhost(
    request: pytest.FixtureRequest, _: RealBroker
) -> AbstractContextManager[RealBroker]:
    """What stands for a virtual host of its own: the same one, cleaned behind the test."""
    if "broker" in request.fixturenames:
        skip("broker_vhost beside broker", "both are the same virtual host of a real broker")
    _refuse_lint(request)
    return _broker(request.config)


def _refuse_lint(request: pytest.FixtureRequest) -> None:
    if request.node.get_closest_marker("broker_lint") is not None:
        skip("broker_lint")


@contextmanager
def _broker(config: pytest.Config) -> Iterator[RealBroker]:
    try:
        server = _server(config)
        server.control.product()  # it may have gone since
        with RealBroker(server) as made:
            yield made
    except (OSError, MiniBrokerClientError) as error:
        raise pytest.fail.Exception(f"{OPTION}: {error}", pytrace=False) from None
