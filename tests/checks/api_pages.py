"""Generates the API reference from public names, signatures and docstrings.

A name is public if it is in its module's `__all__`. A class lists the public members that this
project defines, including inherited ones. An attribute is described by the docstring below its
assignment.
"""

from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from textwrap import dedent
from typing import Any, ForwardRef

__all__ = ["Api", "Contents", "attribute_texts", "cell"]

OURS = "minibroker"
WIDTH = 100
SECTION = re.compile(r"^([A-Z][a-z]+(?: Args)?):\n(    .*\n(?:    .*\n|\n)*)", re.MULTILINE)
LISTS = frozenset({"Args", "Attributes", "Keyword Args", "Raises", "Warns"})
ITEM = re.compile(r"^([*\w.]+): ", re.MULTILINE)
GENERATED_DOCSTRING = re.compile(r"\w+\(")
"""The signature that a dataclass or named tuple has in place of a missing docstring."""
RETURNED = """
## Related classes

The API above returns instances of these classes or inherits from them. Do not instantiate them
directly.
"""


@dataclass(frozen=True, slots=True)
class Contents:
    """The title and scope of one API reference page."""

    title: str
    modules: tuple[str, ...]
    """The modules to document. A name that several of them export is described under the first."""
    returned: tuple[str, ...] = ()
    """Classes that users receive from the API but do not instantiate, as `module:name`."""

    def names(self) -> Iterator[tuple[str, str, Any]]:
        """Yield the module, name and value of each public object. `returned` has no module."""
        for module in self.modules:
            for name in sorted(import_module(module).__all__, key=str.lower):
                value = getattr(import_module(module), name)
                if not name.startswith("_") and not inspect.ismodule(value):
                    yield module, name, value
        for place in self.returned:
            module, _, name = place.partition(":")
            yield "", name, getattr(import_module(module), name)


def cell(text: str) -> str:
    """Format a string as a Markdown table cell."""
    return " ".join(text.split()).replace("|", "\\|")


def summary(thing: object) -> str:
    """Return the first paragraph of an object's docstring, on one line."""
    return " ".join((inspect.getdoc(thing) or "").split("\n\n")[0].split())


class Api:
    """A renderer for a set of API reference pages that refer to each other."""

    def __init__(self, pages: Iterable[Contents], internal: Mapping[str, str]) -> None:
        self.internal = {name: set(names.split()) for name, names in internal.items()}
        """The internal members to omit, by `module.Class`. `*` omits all members."""
        documented = [(name, value) for page in pages for _, name, value in page.names()]
        self.classes = {value for _, value in documented if inspect.isclass(value)}
        self.standard_names = {
            id(value): name
            for name, value in documented
            if (inspect.isclass(value) or inspect.isfunction(value)) and value.__name__ == name
        }
        """The name under which each class and function was defined, by `id`, if it is public."""

    def text_of(self, page: Contents) -> str:
        """Return the Markdown for a page, without its title."""
        parts, seen, last = [], set[int](), ""
        for module, name, value in page.names():
            if module != last:
                parts.append(
                    f"\n## {module}\n\n{summary(import_module(module))}\n" if module else RETURNED
                )
                last = module
            if (standard := self.standard_names.get(id(value), name)) != name:
                parts.append(f"\n### {name}\n\nAlias of `{standard}`.\n")
                continue
            if id(value) not in seen:
                parts.append(f"\n### {name}\n")
                parts.extend(self._described(name, value))
            if inspect.isclass(value) or inspect.isfunction(value):
                seen.add(id(value))
        return "".join(parts)

    def _described(self, name: str, value: Any) -> Iterator[str]:
        if inspect.isclass(value):
            yield from self._class(name, value)
        elif inspect.isroutine(value) or hasattr(value, "__wrapped__"):
            yield from _function(name, value)
        else:
            yield f"\n{_text_of_constant(name, value) or f'Type: `{type(value).__name__}`.'}\n"

    def _class(self, name: str, value: type) -> Iterator[str]:
        yield from _function(name, value)
        bases = [each for each in value.__mro__[1:] if each in self.classes]
        nearest = [
            f"`{each.__name__}`"
            for each in bases
            if not any(each in other.__mro__[1:] for other in bases)
        ]
        if nearest:
            yield f"\nInherits from {' and '.join(nearest)}.\n"
        attributes, methods = [], []
        for member, found in self._members(value, bases).items():
            if isinstance(found, property):
                attributes.append(f"| `{member}` | {cell(inspect.getdoc(found) or '')} |\n")
            elif inspect.isfunction(plain := _plain(found)):
                methods.extend(_function(f"{name}.{member}", plain, is_method=True))
            elif text := attribute_texts(value).get(member, ""):
                attributes.append(f"| `{member}` | {cell(text)} |\n")
        if attributes:
            yield from ("\n| Attribute | Description |\n| --- | --- |\n", *attributes)
        yield from methods

    def _members(self, owner: type, bases: Iterable[type]) -> dict[str, Any]:
        """Return the public members defined in this project, except those shown for `bases`."""
        found: dict[str, Any] = {}
        hidden = set[str]()
        told = {each for base in bases for each in base.__mro__}
        for each in owner.__mro__:
            hidden |= self.internal.get(f"{each.__module__}.{each.__name__}", set())
            if each.__module__.split(".")[0].startswith(OURS) and each not in told:
                for name, value in {**dict.fromkeys(attribute_texts(each)), **vars(each)}.items():
                    if not name.startswith("_"):
                        found.setdefault(name, value)
        return {} if "*" in hidden else {k: v for k, v in found.items() if k not in hidden}


def _plain(member: Any) -> Any:
    """Unwrap a `classmethod` or `staticmethod`. Other members are returned unchanged."""
    return member.__func__ if isinstance(member, classmethod | staticmethod) else member


def _function(name: str, function: Any, *, is_method: bool = False) -> Iterator[str]:
    """Yield the Markdown for a callable's signature and docstring."""
    if not getattr(function, "_is_protocol", False):  # a protocol cannot be instantiated
        yield f"\n```text\n{signature(name, function, is_method=is_method)}\n```\n"
    text = inspect.getdoc(function)
    if text and not GENERATED_DOCSTRING.match(text):
        yield f"\n{markdown(text)}\n"


class _Written(str):
    """An annotation in source form, whose `repr` has no quotes."""

    __slots__ = ()
    __repr__ = str.__str__


def signature(name: str, function: Any, *, is_method: bool = False) -> str:
    """Format a signature, with one parameter per line if it does not fit on a single line."""
    try:
        known = inspect.signature(function)
    except (TypeError, ValueError):
        return name
    parameters = [
        each.replace(annotation=_written(each.annotation), default=_default(each.default))
        for each in known.parameters.values()
        if not (is_method and each.name in {"self", "cls"})
    ]
    returns = known.return_annotation
    returns = known.empty if returns in {"None", None} or inspect.isclass(function) else returns
    short = str(known.replace(parameters=parameters, return_annotation=_written(returns)))
    awaited = "await " if inspect.iscoroutinefunction(function) else ""
    if len(name) + len(short) + len(awaited) <= WIDTH:
        return f"{awaited}{name}{short}"
    lines, star = [], False
    for each in parameters:
        if each.kind is each.KEYWORD_ONLY and not star:
            lines.append("    *,\n")
        star = star or each.kind in {each.KEYWORD_ONLY, each.VAR_POSITIONAL}
        lines.append(f"    {each},\n")
    end = "" if returns is known.empty else f" -> {returns}"
    return f"{awaited}{name}(\n{''.join(lines)}){end}"


def _written(annotation: Any) -> Any:
    if isinstance(annotation, ForwardRef):
        return _Written(annotation.__forward_arg__)
    return _Written(annotation) if isinstance(annotation, str) else annotation


def _default(value: Any) -> Any:
    """Replace a default value with `...` if its `repr` contains a memory address."""
    return _Written("...") if " at 0x" in repr(value) else value


def markdown(text: str) -> str:
    """Convert a Google-style docstring to Markdown."""
    return SECTION.sub(_section, f"{text}\n").rstrip()


def _section(found: re.Match[str]) -> str:
    title, body = found[1], dedent(found[2])
    if title in LISTS:
        body = ITEM.sub(r"- `\1`: ", body).replace("\n    ", "\n  ")
    return f"**{title}:**\n\n{body}"


@cache
def attribute_texts(owner: type) -> dict[str, str]:
    """Return the docstrings of a class's attributes, including those assigned in `__init__`."""
    tree = _classes(owner.__module__).get(owner.__qualname__)
    if tree is None:
        return {}
    found = dict(_texts(tree.body, ""))
    for node in tree.body:
        if isinstance(node, ast.FunctionDef) and node.name == "__init__":
            found.update(_texts(node.body, "self."))
    return found


@cache
def _classes(module: str) -> dict[str, ast.ClassDef]:
    """Parse a project module's classes once; `inspect` would parse the module for each class."""
    if not module.startswith(OURS):
        return {}
    tree = ast.parse(inspect.getsource(import_module(module)))
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}


def _texts(body: list[ast.stmt], prefix: str) -> Iterator[tuple[str, str]]:
    """Yield the name and docstring of each documented assignment whose target has `prefix`."""
    for node, after in zip(body, [*body[1:], None], strict=True):
        if isinstance(node, ast.Assign | ast.AnnAssign):
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            name = ast.unparse(target)
            is_text = isinstance(after, ast.Expr) and isinstance(after.value, ast.Constant)
            if is_text and name.startswith(prefix):
                yield name.removeprefix(prefix), str(after.value.value)


def _text_of_constant(name: str, value: object) -> str:
    """Return a constant's docstring from the project module that defines it, or ""."""
    for key, module in sorted(sys.modules.items()):
        if key.startswith(OURS) and vars(module).get(name) is value:
            text = dict(_texts(ast.parse(inspect.getsource(module)).body, "")).get(name)
            if text:
                return text
    return ""
