"""Checks that each rule of docs/reference/semantics.md has a test, and lists the tests by rule.

A rule is a table row that starts with its number, and a test names its rules with
`@pytest.mark.semantics(number, ...)`. Tests are parsed, not imported, so a test that cannot be
imported still counts.
"""

from __future__ import annotations

import ast
import re
from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from table_text import table
from tree import ROOT, name_of, parsed, python_files

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

__all__ = ["PAGE", "coverage_tables", "problems", "rule_numbers"]

PAGE = "docs/reference/semantics.md"
RULE = re.compile(r"^\| *(\d+[a-z]?) *\|", re.MULTILINE)

Tests = dict[str, dict[str, list[str]]]


def problems(root: Path) -> list[str]:
    """Report rules without a test, tests of unknown rules, and numbers that are used twice."""
    tests = _tests(root)
    known = Counter(rule_numbers(root))
    found = [
        f"{next(iter(tests[number]))}: there is no rule {number}"
        for number in sorted(tests.keys() - known)
    ]
    found += [f"{PAGE}: rule {number} has no test" for number in known if number not in tests]
    return found + [f"{PAGE}: rule {number} is repeated" for number in known if known[number] > 1]


def rule_numbers(root: Path) -> list[str]:
    """Return the numbers of all rules, in the order of the page."""
    return RULE.findall((root / PAGE).read_text(encoding="utf-8"))


def coverage_tables(root: Path = ROOT) -> str:
    """Return the sections of the rules page, with each rule's tests in place of its text."""
    tests = _tests(root)

    def row(number: str) -> tuple[str, str]:
        found = tests.get(number, {}).items()
        return number, "<br>".join(f"`{file}`: {', '.join(names)}" for file, names in found)

    return "\n".join(
        f"## {section.splitlines()[0]}\n\n"
        + table(("rule", "tests"), map(row, RULE.findall(section)))
        for section in (root / PAGE).read_text(encoding="utf-8").split("\n## ")[1:]
    )


def _tests(root: Path) -> Tests:
    """Return the test names by rule and test module."""
    found: defaultdict[str, dict[str, list[str]]] = defaultdict(dict)
    for path in python_files(root, "tests"):
        # Few modules have a mark, and parsing all of them takes seconds.
        if not path.name.startswith("test_") or b"mark.semantics" not in path.read_bytes():
            continue
        for name, number in _marked(parsed(path), inherited=()):
            names = found[number].setdefault(name_of(path, root), [])
            if name not in names:
                names.append(name)
    return dict(found)


def _marked(
    scope: ast.Module | ast.ClassDef, inherited: tuple[str, ...]
) -> Iterator[tuple[str, str]]:
    """Yield (test name, rule number) pairs of a module or class, including inherited marks."""
    for node in scope.body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "pytestmark":
            inherited = (*inherited, *_numbers(node.value))
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            own = [number for decorator in node.decorator_list for number in _numbers(decorator)]
            yield from _marked(node, (*inherited, *own))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith(
            "test"
        ):
            own = [number for decorator in node.decorator_list for number in _numbers(decorator)]
            yield from ((node.name, number) for number in (*inherited, *own))


def _numbers(expression: ast.expr) -> Iterator[str]:
    """Yield the arguments of every `pytest.mark.semantics(...)` call within an expression."""
    for node in ast.walk(expression):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "pytest.mark.semantics":
            yield from (str(ast.literal_eval(argument)) for argument in node.args)
