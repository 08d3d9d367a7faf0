"""Schedules the clients' own suites, which take minutes: a third of a sequential test run.

They start in the background with the first test, and their results are collected after the last.
Under pytest-xdist, one worker runs only these suites, from the start.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from .beside import Beside
from .catalogue import Suite

HERE = Path(__file__).parent
REQUIRED = os.environ.get("MINIBROKER_REQUIRE_SERVERS") == "1"
FULL = os.environ.get("MINIBROKER_FULL") == "1"

_running = pytest.StashKey[Beside]()


def _suite(item: pytest.Item) -> Suite | None:
    """The suite that a test asks for, if it is to run."""
    call = getattr(item, "callspec", None)
    suite = None if call is None else call.params.get("suite")
    runs = isinstance(suite, Suite) and (FULL or (REQUIRED and not suite.slow))
    return suite if runs else None


def _is_worker(config: pytest.Config) -> bool:
    return hasattr(config, "workerinput")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: HERE in item.path.parents, reverse=_is_worker(config))


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    if not (session.config.option.collectonly or _is_worker(session.config)):
        _begin(session)


def _begin(session: pytest.Session) -> None:
    suites = [suite for item in session.items if (suite := _suite(item)) is not None]
    if suites:
        config = session.config
        directory = config._tmp_path_factory.mktemp("suites")  # type: ignore[attr-defined]  # that of tmp_path
        config.stash[_running] = beside = Beside(suites, directory)
        config.add_cleanup(beside.close)


@pytest.fixture
def beside(request: pytest.FixtureRequest) -> Beside:
    """The suites that run, or have run. It skips when they do not."""
    if _suite(request.node) is None:
        pytest.skip("fetches sources and takes minutes: MINIBROKER_FULL=1 runs all")
    if _running not in request.config.stash:
        _begin(request.session)
    return request.config.stash[_running]
