"""Runs the documentation's tests that need fixtures, in a pytest run with the plugin.

`test_python_blocks` runs the surrounding code. A test that its page calls directly is not run
again.
"""

from __future__ import annotations

import re

import pytest

from .test_python_blocks import Block, blocks_of, pages, servers_of

pytest_plugins = ["pytester"]

CONFIG = """
[pytest]
addopts = -p no:cacheprovider -p minibroker -p asyncio --import-mode=importlib
asyncio_default_fixture_loop_scope = function
filterwarnings = error
"""
WITH_FIXTURES = re.compile(r"^def (test_\w+)\([^)]", re.MULTILINE)


def suite_of(group: list[Block]) -> str:
    """Return a group's code if it has such tests, or else an empty string."""
    code = "\n".join(line for block in group for line in block.code)
    is_suite = all(block.run for block in group) and not servers_of(group) and fixture_tests(code)
    return code if is_suite else ""


def suites() -> dict[str, str]:
    """Return the code of each group of blocks that has such tests, by module name."""
    found = {}
    for path in pages():
        for group in blocks_of(path.name, path.read_text(encoding="utf-8")):
            if code := suite_of(group):
                page = re.sub(r"\W", "_", f"{path.parent.name}/{path.stem}")
                found[f"test_{page}_{group[0].line}"] = code
    return found


def fixture_tests(code: str) -> list[str]:
    """Return the names of the tests that need pytest's fixtures."""
    return [name for name in WITH_FIXTURES.findall(code) if code.count(name) == 1]


def run_suites(modules: dict[str, str], pytester, monkeypatch, *options: str) -> None:
    """Run the tests of the given modules, and check that all of them pass."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # other plugins are slow to load
    pytester.makefile(".ini", pytest=CONFIG)
    pytester.makepyfile(**modules)
    tests = sum(len(re.findall(r"^def test_", code, re.MULTILINE)) for code in modules.values())
    pytester.runpytest_subprocess(*options).assert_outcomes(passed=tests)


@pytest.mark.sample("rabbitmq-4.2")
def test_documentation_tests_pass(pytester, monkeypatch, profile: str) -> None:
    modules = suites()
    assert len(modules) > 5
    run_suites(modules, pytester, monkeypatch, f"--minibroker-profile={profile}")


def test_tests_with_fixtures_are_found() -> None:
    assert fixture_tests("def test_a(broker):\n    pass\n") == ["test_a"]
    assert fixture_tests("def test_a():\n    pass\n") == []
    assert fixture_tests("def test_a(broker):\n    pass\ntest_a(None)\n") == []
