"""Installing MiniBroker does not affect a suite that does not use the test kit."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytest_plugins = ["pytester"]

ROOT = Path(__file__).parents[2]
OWN_PLUGIN = """
import pytest

def pytest_addoption(parser):
    parser.addoption("--broker", default="redis")
    parser.addini("broker_url", "", default="redis://")

@pytest.fixture
def broker(request):
    return request.config.getoption("--broker")

@pytest.fixture(name="broker_url")
def url(request):
    return request.config.getini("broker_url")
"""
OWN_TESTS = """
import sys
import pytest

def test_own_fixtures(broker, broker_url, request):
    assert (broker, broker_url) == ("redis", "redis://")
    assert sorted(request.fixturenames) == ["broker", "broker_url", "request"]

def test_failure(broker):
    assert broker is None

def test_nothing_is_imported():
    assert "minibroker.broker" not in sys.modules
"""


def run_pytest(python, directory, *arguments, before="pass"):
    command = f"{before}; import pytest; raise SystemExit(pytest.main())"
    done = subprocess.run(
        [python, "-c", command, "-q", "-p", "no:cacheprovider", "--strict-markers", *arguments],
        cwd=directory,
        env={
            **os.environ,
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTHONPATH": os.pathsep.join(map(str, [directory, ROOT, ROOT / "client"])),
        },
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout + done.stderr


@pytest.mark.integration
def test_fixtures_of_an_earlier_plugin_are_not_replaced(tmp_path):
    (tmp_path / "own.py").write_text(OWN_PLUGIN)
    (tmp_path / "test_it.py").write_text(OWN_TESTS)
    plugins = "-p", "own", "-p", "minibroker.testing.plugin"
    output = run_pytest(sys.executable, tmp_path, *plugins, "-W", "error")
    assert "\n1 failed, 2 passed in " in output, output
    assert "AssertionError: assert 'redis' is None" in output


@pytest.mark.integration
def test_packages_that_were_imported_before_pytest_cause_no_warning(tmp_path):
    (tmp_path / "conftest.py").write_text(
        "import pytest\n"
        "pytest.register_assert_rewrite('minibroker', 'minibroker_client')  # as for a wheel\n"
    )
    (tmp_path / "test_it.py").write_text("def test_it(): pass\n")
    output = run_pytest(sys.executable, tmp_path, "-W", "error", before="import minibroker_client")
    assert "\n1 passed in " in output, output


@pytest.mark.integration
def test_project_can_extend_the_fixtures(project):
    project.add_conftest(
        "import pytest\n"
        "@pytest.fixture\n"
        "def broker_url(broker_url): return broker_url + '?heartbeat=0'\n"
    )
    tests = "def test_it(broker_url, broker): assert broker_url == broker.url + '?heartbeat=0'"
    project.run(tests).assert_outcomes(passed=1)


def test_own_broker_localhost_fixture_starts_no_redirect(project):
    project.configure("usefixtures = broker_localhost")
    project.add_conftest("import pytest\n@pytest.fixture\ndef broker_localhost(): pass")
    tests = """
        import socket

        def test_it():
            assert socket.getaddrinfo("localhost", 5672)[0][4][1] == 5672
        """
    project.run(tests).assert_outcomes(passed=1)
