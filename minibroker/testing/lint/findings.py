"""Runs the lint rules and formats their findings.

A rule is silenced by its code. Adding a name pattern silences it only for matching queues,
exchanges or connections: `ignore=["unread-queue", "unroutable-publish:audit*"]`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from ...model.vhost import VHost
from ..matching import require_list
from ..watching import Recorder
from .rules import RULES, Usage


@dataclass(slots=True)
class Finding:
    """One problem that a lint rule found."""

    code: str
    """The rule's code, such as `unread-queue`."""
    subject: str
    """The name of the affected queue, exchange or connection, or an error's reply code."""
    text: str
    """A description of the problem."""

    def __str__(self) -> str:
        return f"{self.code}: {self.text}"


def lint(
    vhost: VHost,
    recorder: Recorder,
    ignore: Iterable[str] = (),
    also: Iterable[str] = (),
    plugins: Collection[str] = (),
) -> list[Finding]:
    """Run the lint rules on a virtual host and its history. Call with the broker's lock held.

    `ignore` and `also` are as for `VHostInspector.lint`. `plugins` lists the plugins of the
    production RabbitMQ.

    Raises:
        ValueError: A rule is unknown. The message lists the known rules.
        TypeError: `ignore` or `also` is a single string instead of a list.
    """
    silenced = [_parse_ignore(text) for text in require_list("ignore", ignore)]
    enabled = {_checked_code(code) for code in require_list("also", also)}
    usage = Usage(vhost, recorder, plugins)
    found = [
        Finding(rule.code, subject, text)
        for rule in RULES.values()
        if rule.code in enabled or not rule.optional
        for subject, text in rule.check(usage)
    ]
    return [finding for finding in found if not _is_silenced(finding, silenced)]


def describe(findings: Sequence[Finding]) -> str:
    """Format findings with instructions for silencing them. Return "" if there are none."""
    if not findings:
        return ""
    lines = [f"{number}. {finding}" for number, finding in enumerate(findings, 1)]
    codes = ", ".join(f'"{code}"' for code in dict.fromkeys(each.code for each in findings))
    name = next((each for each in findings if each.subject), None)
    lines.append(f"to ignore these findings: @pytest.mark.broker_lint(ignore=[{codes}])")
    if name is not None:
        lines.append(f'or for a single name: ignore=["{name.code}:{name.subject}"]')
    lines.append("or for all tests: set minibroker_lint_ignore in the pytest configuration")
    return "\n".join(lines)


def _parse_ignore(text: str) -> tuple[str, str]:
    """Split an `ignore` entry into a rule code and a name pattern."""
    code, colon, pattern = text.partition(":")
    return _checked_code(code), pattern if colon else "*"


def _checked_code(code: str) -> str:
    if code not in RULES:
        raise ValueError(f"unknown lint rule {code!r}; valid rules: {', '.join(RULES)}")
    return code


def _is_silenced(finding: Finding, silenced: list[tuple[str, str]]) -> bool:
    return any(
        code == finding.code and fnmatchcase(finding.subject, pattern) for code, pattern in silenced
    )
