"""Reduces a release's test suite to the tests that use only public names.

A top-level statement of a test module, helper or `conftest.py` is removed if it imports a name that
the release's `released_interface.txt` does not list, uses a private attribute, or uses a name that
was removed. A fixture is emptied instead, and `released_run` deselects the tests that request it.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

PACKAGES = {"minibroker", "minibroker_client"}
PATH_FOLDERS = "checks", "scenarios", "storage/segments"
"""The folders of `tests` that are on the releases' `pythonpath`."""
PATCH_TARGET = re.compile(r"minibroker(_client)?\.[\w.]+|_[a-z]\w+")
INVARIANT_CHECK = re.compile(r"^( +)([\w.]+\._check\(\)|check_invariants\(.+\))$", re.MULTILINE)
"""Matches the internal call that ends many fixtures. It has no effect, so it is left out."""
INTERNAL_FIXTURE = "uses_internal_names"
"""The fixture that each emptied fixture requests."""


class PublicTests:
    """Rewrites the `tests` folder of an extracted release."""

    def __init__(self, tests: Path) -> None:
        self._tests = tests
        listed = (tests / "released_interface.txt").read_text(encoding="utf-8")
        names = set(re.findall(r"^(minibroker[\w.]*):(\w+)", listed, re.MULTILINE))
        self._public = {*map(".".join, names), *(module for module, _ in names)}
        self._public.update(re.findall(r"^logger (\S+)", listed, re.MULTILINE))
        self._removed: dict[Path, set[str]] = {}

    def rewrite(self) -> None:
        for path in sorted(self._tests.rglob("*.py")):
            if path.name == "conftest.py" or path.name.startswith("test_"):
                self._prune(path)

    def _prune(self, path: Path) -> set[str]:
        """Rewrite a module once, and return the names that it has lost."""
        if path in self._removed:
            return self._removed[path]
        removed = self._removed[path] = set()
        module = ast.parse(INVARIANT_CHECK.sub(r"\1pass", path.read_text(encoding="utf-8")))
        statements = list(_run_time_statements(module.body))
        uses, internal = {}, []
        for statement in statements:
            nodes = list(ast.walk(statement))
            _remove_message_patterns(nodes)
            uses[statement] = set(_names_used(nodes))
            if any(self._is_internal(node, path, removed) for node in nodes):
                internal.append(statement)
        kept = {each: [each] for each in statements}
        while internal := internal or [each for each in uses if removed & uses[each]]:
            statement = internal.pop()
            del uses[statement]
            kept[statement] = self._emptied_fixture(statement, path)
            if not kept[statement]:
                removed.update(_names_bound(statement))
        module.body = [each for replacement in kept.values() for each in replacement]
        path.write_text(ast.unparse(module), encoding="utf-8")
        return removed

    def _is_internal(self, node: ast.AST, path: Path, removed: set[str]) -> bool:
        match node:
            case ast.Attribute(value=ast.Name(id="self" | "cls")):
                return False
            case ast.Attribute(attr=name):
                return name.startswith("_") and not name.endswith("__")
            case ast.Constant(value=str(text)):
                return bool(PATCH_TARGET.fullmatch(text)) and text not in self._public
            case ast.Import(names=names):
                return any(self._is_internal_name(each.name) for each in names)
            case ast.ImportFrom(names=names):
                return any(self._is_internal_import(node, each, path, removed) for each in names)
        return False

    def _is_internal_name(self, name: str) -> bool:
        return name.partition(".")[0] in PACKAGES and name not in self._public

    def _is_internal_import(
        self, node: ast.ImportFrom, alias: ast.alias, path: Path, removed: set[str]
    ) -> bool:
        """Check one imported name. If it is a helper module, add its lost members to `removed`."""
        if not node.level and self._is_internal_name(f"{node.module}.{alias.name}"):
            return True
        folders = [self._tests / each for each in PATH_FOLDERS]
        for folder in [path.parents[node.level - 1]] if node.level else folders:
            base = folder.joinpath(*(node.module or "").split("."))
            if (submodule := base / f"{alias.name}.py").is_file():
                lost = self._prune(submodule)
                removed.update([f"{alias.asname or alias.name}.{each}" for each in lost])
            for helper in filter(Path.is_file, [base.with_suffix(".py"), base / "__init__.py"]):
                if alias.name in self._prune(helper):
                    return True
        return False

    def _emptied_fixture(self, statement: ast.stmt, path: Path) -> list[ast.stmt]:
        decorators = " ".join(map(ast.unparse, getattr(statement, "decorator_list", ())))
        if ".fixture" not in decorators:
            return []
        # The automatic fixtures at the root only clean up after other tests.
        autouse = "autouse=True" in decorators and path != self._tests / "conftest.py"
        parameters = ", ".join([*(each.arg for each in statement.args.args), INTERNAL_FIXTURE])
        return ast.parse(
            f"@__import__('pytest').fixture(autouse={autouse})\n"
            f"def {statement.name}({parameters}): ..."
        ).body


def _run_time_statements(statements: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements outside `if TYPE_CHECKING`, with one name in each import."""
    for each in statements:
        if isinstance(each, ast.If) and ast.unparse(each.test) == "TYPE_CHECKING":
            yield from _run_time_statements(each.orelse)
        elif isinstance(each, ast.ImportFrom):
            yield from (ast.ImportFrom(each.module, [name], each.level) for name in each.names)
        else:
            yield each


def _remove_message_patterns(nodes: list[ast.AST]) -> None:
    """Remove `match` from `pytest.raises` and `pytest.warns`, because messages may be reworded."""
    for node in nodes:
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") in {"raises", "warns"}:
            node.keywords = [each for each in node.keywords if each.arg != "match"]


def _names_used(nodes: list[ast.AST]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            yield f"{node.value.id}.{node.attr}"


def _names_bound(statement: ast.stmt) -> Iterator[str]:
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        yield statement.name
        return
    for node in ast.walk(statement):
        if isinstance(node, ast.alias):
            yield node.asname or node.name.partition(".")[0]
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
