"""Exploration as a gate in CI: one report per cause, project options, the baseline, JUnit XML."""

from __future__ import annotations

import json
from xml.etree import ElementTree as ET

import pytest

from minibroker.testing.explore.baseline import Baseline
from minibroker.testing.explore.options import parse_settings

pytest_plugins = ["pytester"]

CHARGES = """
    @pytest.mark.broker_explore(exclude_faults=["crash", "restart"], always=False)
    @pytest.mark.parametrize("queue", {queues})
    def test_it(broker, start, put, queue):
        charges = []
        start(charges.append, queue)
        put(7, queue)
        broker.settle()
        assert {charges} == [7]
"""


def charges(*queues, is_fixed=False):
    return CHARGES.format(queues=queues, charges="charges[:1]" if is_fixed else "charges")


@pytest.mark.integration
@pytest.mark.sample(1)
@pytest.mark.parametrize("options", [[], ["-pxdist", "-n2"]], ids=["one process", "xdist"])
def test_cause_is_reported_once_with_its_tests_and_in_junit_xml(explore, pytester, options):
    result = explore(
        charges("a", "b", "c"), "--junitxml=out.xml", "-v", *options, in_subprocess=bool(options)
    )
    result.assert_outcomes(failed=3)
    output = result.stdout.str()
    assert [output.count(each) for each in ("Likely cause:", "Rerun:")] == [1, 1]
    result.stdout.fnmatch_lines(
        ["1. not idempotent (a, b, c)", "*Affects 3 tests:", "*1 problem found"]
    )
    assert "test_it[b]: 1/1 lose-ack:b:1" in output + result.stderr.str()
    for case in ET.parse(pytester.path / "out.xml").iter("testcase"):
        assert "was handled twice" in case.find("failure").text
        assert case.find("properties/property").get("name") == "minibroker_problem"


@pytest.mark.integration
def test_baseline_accepts_known_findings_and_reports_fixed_ones(explore, pytester):
    def accepted():
        findings = json.loads((pytester.path / "minibroker-baseline.json").read_bytes())["findings"]
        return [each["subject"] for each in findings]

    assert explore(charges("a", "b"), option="--minibroker-update-baseline").ret == 0
    assert accepted() == ["a", "b"]
    result = explore(charges("a", "new"))
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["1. not idempotent (new)", "*1 problem found, 1 accepted"])
    result.stdout.no_fnmatch_line("fixed;*")  # the test for "b" has not run
    unexplored = charges("a", is_fixed=True).replace('"restart"', '"lose"')
    explore(unexplored).stdout.no_fnmatch_line("fixed;*")
    result = explore(charges("a", is_fixed=True))
    assert result.ret == 0
    result.stdout.fnmatch_lines(["fixed; remove from *", "  not idempotent (a)"], consecutive=True)
    explore(charges("a", is_fixed=True), option="--minibroker-update-baseline")
    assert accepted() == ["b"]


@pytest.mark.integration
def test_name_that_differs_between_processes_is_accepted_and_can_be_rerun(explore):
    def named(queue):
        return charges("").replace("charges = []", f"charges, queue = [], {queue!r}")

    explore(named("first"), option="--minibroker-update-baseline")
    explore(named("second")).assert_outcomes(passed=1)
    explore(named("second"), option="--minibroker-case=lose-ack:first:1").assert_outcomes(failed=1)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_baseline_is_read_in_any_unicode_encoding(tmp_path, encoding):
    entry = {"cause": "auto-ack", "subject": "Aufträge", "tests": {}}
    path = tmp_path / "baseline.json"
    path.write_text(json.dumps({"findings": [entry]}, ensure_ascii=False), encoding)
    assert list(map(str, Baseline(path, tmp_path).entries)) == ["auto-ack (Aufträge)"]


@pytest.mark.parametrize("text", ["<<<<<<< HEAD", "[]", '{"findings": [{}]}', '{"findings": [7]}'])
def test_invalid_baseline_is_named(tmp_path, text):
    (path := tmp_path / "baseline.json").write_text(text)
    with pytest.raises(ValueError, match=r"cannot read the baseline .*baseline\.json: ."):
        Baseline(path, tmp_path)


@pytest.mark.integration
def test_marker_overrides_the_options_of_the_project(explore, project):
    project.configure("minibroker_explore_options =", "  exclude_faults=['lose']", "  skip=True")
    explore(charges("a")).stdout.fnmatch_lines(["not explored*skip=True:"])
    explore(charges("a").replace("always=False", "skip=False")).assert_outcomes(failed=1)


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("supervised", "cannot read 'supervised'"),
        ("supervised=true", "cannot read"),
        ("exclude_faults=['nack'", "cannot read"),
        ("supervized=True", "did you mean 'supervised'"),
        ("restart_downtime=[1]", "must be a number of seconds"),
    ],
)
def test_invalid_project_option_is_rejected(line, text):
    with pytest.raises(ValueError, match=text):
        parse_settings([line])
