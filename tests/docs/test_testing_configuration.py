"""Runs the project files of docs/testing/configuration.md, and the lint settings."""

from __future__ import annotations

import pytest

from ..support.platforms import requires
from .manual import example
from .testing_project import NO_DEFAULT_PORT, shell

pytestmark = [pytest.mark.integration, requires("POSIX shell")]

PAGE = "docs/testing/configuration.md"
CONNECTS_ON_IMPORT = """
from minibroker_client import Connection

with Connection("amqp://localhost") as connection:
    connection.SimpleQueue("imports").put("once")

def test_import_reached_the_shared_broker_on_real_time(broker_server):
    broker_server.assert_queue("imports", bodies=["once"])
    assert not hasattr(broker_server.clock, "advance")
"""
LINTED = """
from minibroker import Properties

def publish(broker, queue, properties=None):
    channel = broker.connect().channel()
    channel.declare_queue(queue, durable=True)
    channel.publish("", queue, b"7", properties or Properties())

def test_ignored(broker):
    publish(broker, "audit.eu")

def test_unread(broker):
    publish(broker, "orders")

def test_unconfirmed(broker):
    publish(broker, "audit.eu", Properties(delivery_mode=2))
"""


def test_localhost_is_redirected_for_an_import_and_for_one_test(tmp_path):
    (tmp_path / "conftest.py").write_text(NO_DEFAULT_PORT)
    (tmp_path / "pyproject.toml").write_text(example(PAGE, "minibroker_localhost"))
    (tmp_path / "test_localhost.py").write_text(example(PAGE, "broker, broker_localhost"))
    (tmp_path / "test_import.py").write_text(CONNECTS_ON_IMPORT)
    assert "2 passed" in shell("pytest", tmp_path)


def test_the_unittest_case_passes(tmp_path):
    (tmp_path / "test_orders.py").write_text(example(PAGE, "BrokerTestCase"))
    assert "Ran 1 test" in shell("python -m unittest", tmp_path)


def test_lint_fails_only_the_tests_with_findings_that_are_not_ignored(tmp_path):
    settings = example("docs/testing/test-kit.md", "minibroker_lint_ignore")
    (tmp_path / "pyproject.toml").write_text(settings)
    (tmp_path / "test_linted.py").write_text(LINTED)
    output = shell("pytest", tmp_path, status=1)
    assert "unread-queue" in output
    assert "unconfirmed-publish" in output
    assert "test_ignored" not in output
