"""Fixtures: an in-memory broker, and nested pytest runs that load the plugin."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from textwrap import dedent
from types import ModuleType
from typing import TYPE_CHECKING

import pytest

from minibroker import ManualClock
from minibroker.testing import TestBroker

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.model.vhost import VHost

CONFIG = """
[pytest]
addopts = -p no:cacheprovider -p minibroker --import-mode=importlib
filterwarnings =
    error
    ignore:BlockingConnection is deprecated:DeprecationWarning
"""
PER_RUN_MODULES = ("conftest", "test_", "app_")
"""Name prefixes of the modules that belong to a single nested run."""


@pytest.fixture
def clock() -> ManualClock:
    """Return the broker's clock. Some folders and modules override this fixture."""
    return ManualClock()


@pytest.fixture
def broker(clock: ManualClock) -> Iterator[TestBroker]:
    with TestBroker(clock=clock) as broker:
        yield broker


@pytest.fixture
def vhost(broker: TestBroker) -> VHost:
    return broker.vhosts["/"]


@pytest.fixture
def channel(broker: TestBroker) -> Channel:
    """Return channel 1 of connection 1."""
    return broker.connect().channel()


class Project:
    """A temporary directory with a pytest configuration, for nested pytest runs."""

    def __init__(self, pytester: pytest.Pytester, imported: dict[str, ModuleType]) -> None:
        self._pytester = pytester
        self._imported = imported
        self.configure()

    def configure(self, *lines: str) -> None:
        """Write `pytest.ini` with additional lines."""
        self._pytester.makefile(".ini", pytest="\n".join([CONFIG, *lines]))

    def run(self, tests: str, *arguments: str) -> pytest.RunResult:
        """Run tests in this process, which avoids the start-up time of a subprocess."""
        self._pytester.makepyfile(dedent(tests))
        result = self._pytester.runpytest_inprocess(*arguments, plugins=[self])
        sys.modules.update(self._imported)
        return result

    def run_in_subprocess(self, tests: str, *arguments: str) -> pytest.RunResult:
        """Run tests in a subprocess. Use this for tests that change process-wide state."""
        self._pytester.makepyfile(dedent(tests))
        return self._pytester.runpytest_subprocess(*arguments)

    def add_conftest(self, code: str) -> None:
        """Write a conftest.py."""
        self._pytester.makeconftest(code)

    def pytest_sessionfinish(self) -> None:
        """Record the modules that the nested run imported, before pytester unloads them."""
        loaded = sys.modules.items()
        self._imported.update({n: each for n, each in loaded if not n.startswith(PER_RUN_MODULES)})


@pytest.fixture
def imported() -> Iterator[dict[str, ModuleType]]:
    """Restore the modules that pytester unloads, so that their classes are not defined twice."""
    modules: dict[str, ModuleType] = {}
    yield modules
    sys.modules.update(modules)


@pytest.fixture
def project(
    imported: dict[str, ModuleType], pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> Project:
    """Return an empty project. Other plugins are disabled, because loading them is slow."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return Project(pytester, imported)
