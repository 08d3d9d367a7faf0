"""Explores the example of docs/testing/fault-exploration.md."""

from __future__ import annotations

import pytest

from ..support.hanging import disable_watchdog
from ..support.installed import require_module
from ..support.platforms import requires
from .manual import example, examples, write_files
from .testing_project import NO_DEFAULT_PORT, assert_shows, shell

pytestmark = [pytest.mark.full, requires("POSIX shell")]

PAGE = "docs/testing/fault-exploration.md"
EXPLORE = examples(PAGE)[0].text
CONNECTS_TO_LOCALHOST = """
import shop

def test_order_is_accepted(broker_server):
    assert shop.place_order("amqp://localhost", b"A1") == 201
    broker_server.assert_published(routing_key="orders")
"""


@pytest.fixture
def project(tmp_path):
    require_module("pika")
    disable_watchdog()
    write_files(PAGE, tmp_path)
    (tmp_path / "test_marked.py").unlink()
    return tmp_path


@pytest.fixture
def buggy_project(project):
    (project / "shop.py").write_text(
        example(PAGE, "return 503").replace("return 503", "return 201")
    )
    return project


def test_a_publisher_that_reports_an_outage_only_causes_a_note(project):
    output = shell(EXPLORE, project)
    assert_shows(output, "Note: error in the caller (orders) ... no problem found, 1 note")


def test_a_publisher_that_hides_an_outage_fails_with_the_report_of_the_page(buggy_project):
    assert_shows(shell(EXPLORE, buggy_project, status=1), example(PAGE, "Likely cause"))
    (rerun,) = (each.text for each in examples(PAGE) if each.text.startswith("pytest test_shop.py"))
    assert f"Rerun: {rerun}" in example(PAGE, "Likely cause")
    assert "assert {} == {b'A1': 30}" in shell(rerun, buggy_project, status=1)


def test_the_baseline_accepts_a_finding(buggy_project):
    shell(example(PAGE, "--minibroker-update-baseline"), buggy_project)
    assert "dropped in an outage" in (buggy_project / "minibroker-baseline.json").read_text()
    assert "minibroker_accepted" in (buggy_project / "out.xml").read_text()


def test_a_suite_that_connects_to_localhost_is_explored(project):
    (project / "conftest.py").write_text(NO_DEFAULT_PORT)
    (project / "test_shop.py").write_text(CONNECTS_TO_LOCALHOST)
    output = shell(example(PAGE, "--minibroker-localhost"), project)
    assert_shows(output, "points explored in 1 test ... no problem found")


def test_a_marked_test_is_explored_without_the_flag(project):
    (project / "test_marked.py").write_text(example(PAGE, "broker_explore("))
    assert_shows(shell("pytest", project), "3 points explored in 1 test ... no problem found")
