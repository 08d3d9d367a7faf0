"""Asks all rules, and words what they find.

Every rule is silenced by its code, or for one queue, exchange or connection by its code and a
pattern for the name: `ignore=["unread-queue", "unroutable-publish:celeryev*"]`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from ...model.vhost import VHost
from ..matching import a_list
from ..watching import Recorder
from .rules import RULES, Usage


@dataclass(slots=True)
class Finding:
    """One thing that is wrong."""

    code: str
    """The rule that found it: `unread-queue`."""
    subject: str
    """The queue, exchange or connection that it is about, or the reply code of an error."""
    text: str
    """What is wrong, in a sentence with names and numbers."""

    def __str__(self) -> str:
        return f"{self.code}: {self.text}"


def lint(
    vhost: VHost,
    recorder: Recorder,
    ignore: Iterable[str] = (),
    also: Iterable[str] = (),
    plugins: Collection[str] = (),
) -> list[Finding]:
    """What is wrong in a virtual host now, and what went wrong in it. Changes nothing.

    Called under the broker's lock. `ignore` and `also` are as of `Questions.lint`; `plugins` those
    of the RabbitMQ that the broker stands for.

    Raises ValueError for a code that there is not, and names those that there are; TypeError for a
    text in place of a list.
    """
    silenced = [_parsed(text) for text in a_list("ignore", ignore)]
    wanted = {_known(code) for code in a_list("also", also)}
    usage = Usage(vhost, recorder, plugins)
    found = [
        Finding(rule.code, subject, text)
        for rule in RULES.values()
        if rule.code in wanted or not rule.optional
        for subject, text in rule.check(usage)
    ]
    return [finding for finding in found if not _is_silenced(finding, silenced)]


def describe(findings: Sequence[Finding]) -> str:
    """The findings as a text, with how to silence them; empty for none."""
    if not findings:
        return ""
    lines = [f"{number}. {finding}" for number, finding in enumerate(findings, 1)]
    codes = ", ".join(f'"{code}"' for code in dict.fromkeys(each.code for each in findings))
    name = next((each for each in findings if each.subject), None)
    lines.append(f"what is meant to be so: @pytest.mark.broker_lint(ignore=[{codes}])")
    if name is not None:
        lines.append(f'or for one name alone: ignore=["{name.code}:{name.subject}"]')
    lines.append("or for all tests: minibroker_lint_ignore in pytest's configuration")
    return "\n".join(lines)


def _parsed(text: str) -> tuple[str, str]:
    """The code of a rule, and the pattern of names that it is silenced for."""
    code, colon, pattern = text.partition(":")
    return _known(code), pattern if colon else "*"


def _known(code: str) -> str:
    if code not in RULES:
        raise ValueError(f"there is no rule {code!r}; there are {', '.join(RULES)}")
    return code


def _is_silenced(finding: Finding, silenced: list[tuple[str, str]]) -> bool:
    return any(
        code == finding.code and fnmatchcase(finding.subject, pattern) for code, pattern in silenced
    )
