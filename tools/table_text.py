"""Helpers that turn docstrings into the cells of the generated reference tables."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterable
from itertools import pairwise

__all__ = ["attribute_texts", "cell", "table"]


def cell(text: str) -> str:
    """Format a string as a Markdown table cell."""
    return " ".join(text.split()).replace("|", "\\|")


def table(head: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    """Format a Markdown table."""
    return "".join(f"| {' | '.join(cells)} |\n" for cells in (head, ("---",) * len(head), *rows))


def attribute_texts(owner: type) -> dict[str, str]:
    """Return the docstrings of a dataclass's fields."""
    (definition,) = ast.parse(inspect.getsource(owner)).body
    return {
        ast.unparse(field.target): ast.literal_eval(below.value)
        for field, below in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(below, ast.Expr)
    }
