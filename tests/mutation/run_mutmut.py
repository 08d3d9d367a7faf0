"""Runs mutmut in a copy of the checkout, with one more kind of mutant, and writes report.txt.

The arguments are the area and the patterns of its mutants. mutmut has no public interface for
adding an operator or reading results, so the Makefile pins its minor version.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

import libcst as cst
from mutmut.__main__ import cli, collect_source_file_mutation_data
from mutmut.mutation.diff_apply import get_diff_for_mutant
from mutmut.mutation.mutators import mutation_operators

CAUGHT, SURVIVED, NOT_COVERED = 1, 0, 33
"""The exit codes that mutmut records."""


def remove_statement(node: cst.BaseSmallStatement) -> Iterator[cst.Pass]:
    """Remove a call, a `raise` or a change of an object. A forgotten step is a common bug."""
    if isinstance(node, cst.Expr):
        is_step = not isinstance(node.value, cst.SimpleString)
        is_step &= not cst.Module([]).code_for_node(node).startswith("logger.")
    elif isinstance(node, cst.Assign):
        is_step = isinstance(node.targets[0].target, cst.Attribute | cst.Subscript)
    else:
        is_step = isinstance(node, cst.AugAssign | cst.Del | cst.Raise)
    if is_step:
        yield cst.Pass()


def report(area: str, patterns: list[str]) -> Iterator[str]:
    mutants, _ = collect_source_file_mutation_data(mutant_names=patterns)
    for pattern in patterns:
        if not any(fnmatch(name, pattern) for _, name, _ in mutants):
            yield f"{pattern}: no mutants; the function is decorated, or has nothing to change"
    for file, name, code in mutants:
        if code != CAUGHT:
            verdict = {SURVIVED: "survived", NOT_COVERED: "no test calls the function"}
            yield f"{name}: {verdict.get(code, f'no verdict (exit code {code})')}"
            diff = get_diff_for_mutant(name, path=file.path).splitlines()[2:]
            yield from (f"    {line}" for line in diff if not line.startswith("@@"))
    caught = sum(code == CAUGHT for _, _, code in mutants)
    yield f"{area}: {caught} of {len(mutants)} mutants were caught"


if __name__ == "__main__":
    area, *patterns = sys.argv[1:]
    mutation_operators.append((cst.BaseSmallStatement, "statement", remove_statement))
    cli(["run", "--max-children", "1", *patterns], standalone_mode=False)
    Path("report.txt").write_text("\n".join(report(area, patterns)), encoding="utf-8")
