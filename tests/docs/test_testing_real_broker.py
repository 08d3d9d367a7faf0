"""Runs the tests and commands of docs/testing/real-broker.md."""

from __future__ import annotations

import pytest

from ..support.platforms import requires
from ..support.servers.shared import rabbitmq_vhost
from .manual import example, write_files
from .testing_project import shell

pytestmark = [pytest.mark.integration, requires("POSIX shell")]

PAGE = "docs/testing/real-broker.md"
SERVER = "amqp://guest:guest@localhost"


def test_the_tests_pass_on_the_test_broker(tmp_path):
    write_files(PAGE, tmp_path)
    assert "3 passed" in shell("pytest", tmp_path)


def test_only_the_test_with_the_clock_is_skipped_on_rabbitmq(tmp_path, third_party_server):
    write_files(PAGE, tmp_path)
    command = example(PAGE, "/tests -rs")
    assert f"{SERVER}/tests " in command
    with rabbitmq_vhost() as url:
        output = shell(command.replace(f"{SERVER}/tests", url), tmp_path)
    assert "2 passed, 1 skipped" in output
    assert "the clock of a real broker cannot be advanced" in output


@pytest.mark.full
@pytest.mark.broker(clock="system")
def test_each_worker_uses_its_own_virtual_host(tmp_path, broker):
    write_files(PAGE, tmp_path)
    command = example(PAGE, "{worker}")
    assert f"{SERVER}/" in command
    for name in "tests-gw0", "tests-gw1":
        broker.add_vhost(name)
    command = command.replace("localhost", f"127.0.0.1:{broker.port}")
    output = shell(command, tmp_path, PYTEST_ADDOPTS="-p minibroker -p xdist")
    assert "2 passed, 1 skipped" in output
