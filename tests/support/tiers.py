"""A pytest plugin that adds the `integration` mark to the tests that `make test` omits.

It marks whole folders, Hypothesis tests, and tests that use a third-party server through a
parameter or the `third_party_server` fixture. Other slow tests set the mark themselves.
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

import pytest

from .servers.kinds import THIRD_PARTY

TESTS = Path(__file__).parents[1]
INTEGRATION_FOLDERS = {
    TESTS / "external",
    TESTS / "fuzz",
    TESTS / "interop",
    TESTS / "management" / "web_ui",
    TESTS / "server" / "fuzz",
    TESTS / "simulation",
    TESTS.parent / "bench",
}
MODULE_MARK = re.compile(rb"^pytestmark = \[?pytest\.mark\.integration\b", re.MULTILINE)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save `make test` from importing modules that contain only integration tests."""
    is_quick_run = config.option.markexpr == "not integration"
    return (is_quick_run and _has_only_integration_tests(collection_path)) or None


@pytest.hookimpl(tryfirst=True)  # before -m selects tests
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    for item in items:
        if (
            _has_only_integration_tests(item.path)
            or _uses_third_party_server(item)
            or getattr(item.obj, "is_hypothesis_test", False)
            or item.get_closest_marker("full")
        ):
            item.add_marker(pytest.mark.integration)


@cache
def _has_only_integration_tests(path: Path) -> bool:
    if not INTEGRATION_FOLDERS.isdisjoint([path, *path.parents]):
        return True
    return path.suffix == ".py" and MODULE_MARK.search(path.read_bytes()) is not None


def _uses_third_party_server(item: pytest.Function) -> bool:
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return "third_party_server" in item.fixturenames or any(
        isinstance(each, str) and each in THIRD_PARTY for each in parameters
    )
