"""Finds the tests that execute a mutant's statement. No other test can catch the mutant.

mutmut selects tests by function, so a survivor in a rare branch would have to pass most of them.
"""

from __future__ import annotations

import ast
import inspect
import sys
import textwrap
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager

ORIGINAL = "__mutmut_orig"
"""The suffix of mutmut's unchanged copy of a function."""
lines_by_test: defaultdict[str, set[tuple[str, int]]] = defaultdict(set)
_current = ""


def _trace(frame, _event, _argument):
    if ORIGINAL not in frame.f_code.co_qualname:
        return None
    lines_by_test[_current].add((frame.f_code.co_filename, frame.f_lineno))
    return _trace


@contextmanager
def recording(test: str) -> Iterator[None]:
    """Record the lines that a test executes, in all threads."""
    global _current  # noqa: PLW0603 -- a thread may outlive the test that started it
    _current = test
    threading.settrace(_trace)
    sys.settrace(_trace)
    try:
        yield
    finally:
        sys.settrace(None)
        threading.settrace(None)


def changed_lines(mutant: str) -> set[tuple[str, int]]:
    """Return the lines of the innermost original statement that a mutant changes."""
    module, _, name = mutant.rpartition(".")
    owner = sys.modules[module]
    if "ǁ" in name:
        owner = getattr(owner, name.split("ǁ")[1])
    original = getattr(owner, name.rpartition("__mutmut_")[0] + ORIGINAL)
    before, first = inspect.getsourcelines(original.__code__)
    after, _ = inspect.getsourcelines(getattr(owner, name).__code__)
    pairs = enumerate(zip(before, after, strict=False), 1)
    # The definitions always differ, by their names. If no later line does, a default has changed.
    line = next((at for at, (old, new) in pairs if old != new and ORIGINAL not in old), 1)
    spans = [
        range(node.lineno, node.end_lineno + 1)
        for node in ast.walk(ast.parse(textwrap.dedent("".join(before))))
        if isinstance(node, ast.stmt)
    ]
    innermost = min((span for span in spans if line in span), key=len)
    return {(original.__code__.co_filename, first + at - 1) for at in innermost}
