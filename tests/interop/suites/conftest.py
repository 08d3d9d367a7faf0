"""Schedules the clients' own suites, which take minutes: a third of a sequential test run.

They start in the background with the first test, and their results are collected after the last.
Under pytest-xdist, one worker runs only these suites, from the start.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from .background import BackgroundRunner
from .catalogue import Suite

HERE = Path(__file__).parent

_running = pytest.StashKey[BackgroundRunner]()


def _suite(item: pytest.Item) -> Suite | None:
    """Return the suite that a test is parametrized with, if any."""
    call = getattr(item, "callspec", None)
    suite = None if call is None else call.params.get("suite")
    return suite if isinstance(suite, Suite) else None


def _is_worker(config: pytest.Config) -> bool:
    return hasattr(config, "workerinput")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: HERE in item.path.parents, reverse=_is_worker(config))


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    option = session.config.option
    if not (option.collectonly or option.setupplan or _is_worker(session.config)):
        _begin(session)


def _begin(session: pytest.Session) -> None:
    suites = [suite for item in session.items if (suite := _suite(item)) is not None]
    if suites:
        config = session.config
        directory = config._tmp_path_factory.mktemp("suites")  # type: ignore[attr-defined]  # private API
        config.stash[_running] = background = BackgroundRunner(suites, directory)
        config.add_cleanup(background.close)


@pytest.fixture
def background(request: pytest.FixtureRequest) -> BackgroundRunner:
    """Return the suite runner, starting it if necessary."""
    if _running not in request.config.stash:
        _begin(request.session)
    return request.config.stash[_running]
