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
WRITTEN = ("conftest", "test_")
"""What the names of modules begin with that belong to one run."""


@pytest.fixture
def clock() -> ManualClock:
    """The broker's time; a folder or a file may have another one."""
    return ManualClock()


@pytest.fixture
def broker(clock: ManualClock) -> Iterator[TestBroker]:
    """A broker of its own."""
    with TestBroker(clock=clock) as made:
        yield made


@pytest.fixture
def vhost(broker: TestBroker) -> VHost:
    """Its virtual host."""
    return broker.vhosts["/"]


@pytest.fixture
def channel(broker: TestBroker) -> Channel:
    """Channel 1 of connection 1."""
    return broker.connect().channel()


class Project:
    """A folder with a configuration, and the runs of pytest in it."""

    def __init__(self, pytester: pytest.Pytester, imported: dict[str, ModuleType]) -> None:
        self._pytester = pytester
        self._imported = imported
        self.configure()

    def configure(self, *lines: str) -> None:
        """Write the configuration, with further lines."""
        self._pytester.makefile(".ini", pytest="\n".join([CONFIG, *lines]))

    def run(self, tests: str, *arguments: str) -> pytest.RunResult:
        """Run tests in this process: a new one would take most of its time to begin."""
        self._pytester.makepyfile(dedent(tests))
        result = self._pytester.runpytest_inprocess(*arguments, plugins=[self])
        sys.modules.update(self._imported)
        return result

    def run_alone(self, tests: str, *arguments: str) -> pytest.RunResult:
        """Run tests in a process of their own, for what changes the whole process."""
        self._pytester.makepyfile(dedent(tests))
        return self._pytester.runpytest_subprocess(*arguments)

    def add_conftest(self, code: str) -> None:
        """Write a conftest.py."""
        self._pytester.makeconftest(code)

    def pytest_sessionfinish(self) -> None:
        """A hook of pytest: what the run imported is still there."""
        loaded = sys.modules.items()
        self._imported.update({n: each for n, each in loaded if not n.startswith(WRITTEN)})


@pytest.fixture
def imported() -> Iterator[dict[str, ModuleType]]:
    """Modules that stay, though pytester takes out at its end what a run has imported: otherwise
    there would be two of a class.
    """
    modules: dict[str, ModuleType] = {}
    yield modules
    sys.modules.update(modules)


@pytest.fixture
def project(
    imported: dict[str, ModuleType], pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> Project:
    """An empty project. All other plugins take longer to load than a run takes."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return Project(pytester, imported)
