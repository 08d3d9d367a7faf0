"""Adds the results of an exploration to pytest's JUnit XML."""

from __future__ import annotations

from functools import partial

import pytest
from _pytest.junitxml import xml_key

from .findings import Finding, by_cause, format_report
from .result import Exploration


def properties_of(result: Exploration) -> list[tuple[str, str]]:
    """Return the properties for the test case of an explored test."""
    blind = (("minibroker_blind", queue) for queue in result.blind_to)
    obstacle = [("minibroker_not_explored", result.obstacle)] if result.obstacle else []
    return [*map(_as_property, result.findings), *blind, *obstacle]


def _as_property(finding: Finding) -> tuple[str, str]:
    kind = "note" if finding.is_note else "accepted" if finding.is_accepted else "problem"
    return f"minibroker_{kind}", f"{finding.cause} ({finding.subject}): {finding.command}"


def add_unproven_cases(config: pytest.Config, unproven: list[Finding]) -> None:
    """Add a test case for each unproven queue, which is known only after the last test.

    Other plugins do not receive these reports, because no such test could be run again.
    """
    if (xml := config.stash.get(xml_key, None)) is None:
        return
    for group in by_cause(unproven):
        name = f"unproven[{group[0].subject}]"
        report = partial(pytest.TestReport, f"minibroker::{name}", ("minibroker", None, name), {})
        problems = [each for each in group if each.is_problem]
        text = format_report("Queue is", problems) if problems else None
        xml.pytest_runtest_logreport(report("failed" if problems else "passed", text, "call"))
        properties = list(map(_as_property, group))
        xml.pytest_runtest_logreport(report("passed", None, "teardown", user_properties=properties))
