"""Reads the public names of the installed Kombu by parsing its source.

Kombu is not imported, because its transports require libraries that are not installed. Parsing also
works unchanged for newer versions.
"""

from __future__ import annotations

import ast
from dataclasses import dataclass, field
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path
from typing import TYPE_CHECKING

from tree import parsed, tree_files

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

__all__ = ["Name", "assigned_attributes", "folder_of", "inherited", "modules_of"]

SELF = frozenset({"self", "cls"})


@dataclass(slots=True)
class Name:
    """A description of a public function, class or variable."""

    parameters: tuple[str, ...] = ()
    """The parameters of a function or of a class's constructor."""
    members: dict[str, Name] = field(default_factory=dict)
    """The public attributes of a class and of its instances."""
    bases: tuple[str, ...] = ()
    """The names of a class's base classes."""


def folder_of(package: str) -> Path | None:
    """Return the folder of an installed package, or None if it is not installed.

    This uses the package metadata, because Kombu replaces its own module object.
    """
    try:
        return Path(str(distribution(package).locate_file(package)))
    except PackageNotFoundError:
        return None


def modules_of(folder: Path) -> dict[str, dict[str, Name]]:
    """Return the public names of each public module, keyed by its name within the package."""
    found = {}
    for path in tree_files(folder):
        parts = path.relative_to(folder).with_suffix("").parts
        if path.suffix != ".py" or any(each.startswith("_") for each in parts[:-1]):
            continue
        if parts[-1] == "__init__":
            parts = parts[:-1]
        elif parts[-1].startswith("_"):
            continue
        found[".".join(parts)] = _names(parsed(path))
    return found


def inherited(name: Name, libraries: Mapping[str, Mapping[str, Mapping[str, Name]]]) -> Name:
    """Return a class with the members that it inherits from `library.Class` bases added."""
    merged = Name(name.parameters, dict(name.members))
    for base in name.bases:
        library, _, last = base.rpartition(".")
        for names in libraries.get(library, {}).values():
            if last in names:
                members = inherited(names[last], {"": {"": names}}).members
                merged.members = {**members, **merged.members}
    return merged


def _names(module: ast.Module) -> dict[str, Name]:
    """Return the public names that a module defines or exports."""
    found: dict[str, Name] = {}
    for statement in _statements(module.body):
        if isinstance(statement, ast.ClassDef):
            found[statement.name] = _class(statement)
        elif isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            found[statement.name] = Name(_parameters(statement))
        elif isinstance(statement, ast.Assign | ast.AnnAssign) and not _is_type(statement.value):
            for name in _targets(statement):
                found.setdefault(name, Name())
                if name in {"__all__", "all_by_module"}:
                    found.update((each, Name()) for each in _texts(statement) if each not in found)
    return {name: each for name, each in found.items() if _is_public(name)}


def _is_public(name: str) -> bool:
    return not name.startswith("_") or name == "__version__"


def _statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield a block's statements, descending into every branch of `if` and `try`."""
    for statement in body:
        if isinstance(statement, ast.If) and ast.unparse(statement.test) != "TYPE_CHECKING":
            yield from _statements([*statement.body, *statement.orelse])
        elif isinstance(statement, ast.Try):
            handled = [each for handler in statement.handlers for each in handler.body]
            yield from _statements([*statement.body, *handled, *statement.orelse])
        else:
            yield statement


def _is_type(value: ast.expr | None) -> bool:
    """Return whether an expression creates a `TypeVar`."""
    return isinstance(value, ast.Call) and ast.unparse(value.func).endswith("TypeVar")


def _targets(statement: ast.stmt) -> Iterator[str]:
    """Yield the variable names that an assignment binds."""
    targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]  # type: ignore[attr-defined]  # it is an AnnAssign
    for target in targets:
        each = target.elts if isinstance(target, ast.Tuple) else [target]
        yield from (name.id for name in each if isinstance(name, ast.Name))


def _texts(statement: ast.Assign | ast.AnnAssign) -> Iterator[str]:
    """Yield the strings in an assignment's lists and tuples, such as the items of `__all__`."""
    for node in ast.walk(statement):
        if isinstance(node, ast.List | ast.Tuple):
            for each in node.elts:
                if isinstance(each, ast.Constant) and isinstance(each.value, str):
                    yield each.value


def _parameters(function: ast.FunctionDef | ast.AsyncFunctionDef) -> tuple[str, ...]:
    """Return a function's public parameter names, without `self` and `cls`."""
    given = function.args
    names = [each.arg for each in (*given.posonlyargs, *given.args, *given.kwonlyargs)]
    return tuple(name for name in names if name not in SELF and _is_public(name))


def _class(definition: ast.ClassDef) -> Name:
    found = Name(bases=tuple(ast.unparse(base) for base in definition.bases))
    for statement in _statements(definition.body):
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            if statement.name == "__init__":
                found.parameters = _parameters(statement)
            found.members[statement.name] = Name(_parameters(statement))
            for name in assigned_attributes(statement):
                found.members.setdefault(name, Name())
        elif isinstance(statement, ast.Assign | ast.AnnAssign):
            for name in _targets(statement):
                found.members.setdefault(name, Name())
    found.members = {name: each for name, each in found.members.items() if _is_public(name)}
    return found


def assigned_attributes(method: ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[str]:
    """Yield the attributes that a method assigns to `self`."""
    for node in ast.walk(method):
        is_set = isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
        if is_set and ast.unparse(node.value) == "self":
            yield node.attr
