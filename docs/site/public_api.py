"""A Sphinx extension that limits autodoc to the supported API and checks that none is missing.

A name is public if it is in the `__all__` of a module that docs/reference/api lists. A class shows
its methods and documented attributes, except those in internal.toml. It also shows the members that
it inherits from this project's undocumented classes.
"""

import inspect
import re
import sys
import tomllib
from collections.abc import Iterator
from functools import cache, cached_property
from pathlib import Path
from pkgutil import resolve_name
from textwrap import indent
from typing import Any

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.ext.napoleon import Config, GoogleDocstring
from sphinx.pycode import ModuleAnalyzer
from sphinx.util.logging import getLogger

HERE = Path(__file__).parent
INTERNAL = {
    resolve_name(name): set(members)
    for name, members in tomllib.loads((HERE / "internal.toml").read_text("utf-8")).items()
}
DIRECTIVE = re.compile(r"^\.\. auto(module|class):: (\S+)", re.MULTILINE)
FENCE = re.compile(r"^( *)```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
OBJECT_REPR = re.compile(r"(?<=[ =(])<(?:[^<>]|<\w+>)+>")

logger = getLogger(__name__)


def listed_objects() -> Iterator[tuple[str, Any]]:
    """Yield the full name and the value of each object that the reference must contain."""
    for page in sorted(HERE.parent.glob("reference/api/*.md")):
        for kind, name in DIRECTIVE.findall(page.read_text("utf-8")):
            listed = resolve_name(name)
            if kind == "class":
                yield name, listed
            else:
                yield from ((f"{name}.{each}", getattr(listed, each)) for each in listed.__all__)


PUBLIC = {
    name: value
    for name, value in listed_objects()
    if "._" not in name and not inspect.ismodule(value)
}
CLASSES = {
    value: name
    for name, value in reversed(PUBLIC.items())
    if inspect.isclass(value) and name.endswith(f".{value.__name__}")
}
"""The first name under which each class is listed, not counting aliases."""


def attribute_docstrings(module: str, owner: str = "") -> dict[str, list[str]]:
    """Return the docstrings below the assignments of a module, or of one of its classes."""
    found = ModuleAnalyzer.for_module(module).find_attr_docs()
    return {name: lines for (scope, name), lines in found.items() if scope == owner}


def own_members(owner: type) -> set[str]:
    """Return the methods, properties and documented attributes that a project class defines."""
    if not owner.__module__.startswith("minibroker"):
        return set()
    return set(attribute_docstrings(owner.__module__, owner.__qualname__)) | {
        name
        for name, value in vars(owner).items()
        if inspect.isfunction(value)
        or isinstance(value, property | cached_property | classmethod | staticmethod)
    }


@cache
def public_members(owner: type) -> set[str]:
    """Return the members that the reference shows for a class."""
    internal = {name for base in owner.__mro__ for name in INTERNAL.get(base, ())}
    if "*" in internal:
        return set()
    elsewhere = {each for base in owner.__mro__[1:] if base in CLASSES for each in base.__mro__}
    members = {name for base in set(owner.__mro__) - elsewhere for name in own_members(base)}
    return {name for name in members - internal if not name.startswith("_")}


def skip_member(app: Sphinx, _kind: str, name: str, *_: Any) -> bool:
    """Return whether to omit a member of the module or class that autodoc is reading."""
    current = app.env.current_document
    if current.autodoc_class:
        owner = PUBLIC[f"{current.autodoc_module}.{current.autodoc_class}"]
        return name not in public_members(owner)
    return f"{current.autodoc_module}.{name}" not in PUBLIC


def constant_docstring(name: str, value: object) -> list[str]:
    """Return a constant's docstring from the module that defines it. Autodoc ignores imports."""
    for module_name, module in sorted(sys.modules.items()):
        has_constant = module_name.startswith("minibroker") and vars(module).get(name) is value
        if has_constant and (lines := attribute_docstrings(module_name).get(name)):
            return lines
    return []


def prepare_docstring(
    _app: Sphinx, kind: str, name: str, value: Any, _options: Any, lines: list[str]
) -> None:
    """Convert a Google-style docstring with Markdown code fences to reStructuredText."""
    if kind == "data":
        lines[:] = constant_docstring(name.rpartition(".")[2], value)
    text = FENCE.sub(
        lambda fence: f"{fence[1]}.. code-block:: {fence[2]}\n\n{indent(fence[3], '    ')}",
        "\n".join(lines),
    )
    # As an extension, Napoleon would read the text before a colon as the type of an attribute.
    lines[:] = GoogleDocstring(text, Config(napoleon_use_ivar=True)).lines()


def shorten_defaults(*event: Any) -> tuple[str | None, str | None]:
    """Replace defaults such as `<factory>` with `...`, so that Sphinx can parse the signature."""
    *_, parameters, returns = event
    return parameters and OBJECT_REPR.sub("...", parameters), returns


def find_class(name: str, module: str) -> type | None:
    """Return the class that a name means in a module, which may not import it at run time."""
    package = module.partition(".")[0]
    for scope in (module, module.rpartition(".")[0], f"{package}.exceptions", f"{package}.errors"):
        if inspect.isclass(found := getattr(sys.modules.get(scope), name, None)):
            return found
    return None


def qualify_types(_app: Sphinx, page: nodes.document) -> None:
    """Link each type name to the right class: the broker and both clients have a `Channel`."""
    for entry in page.findall(addnodes.desc):
        path = f"{entry[0].get('module')}.{entry[0].get('fullname')}"
        parent, _, member = path.rpartition(".")  # a method may be in another module than its class
        owner = PUBLIC.get(path, getattr(PUBLIC.get(parent), member, None))
        module = getattr(owner, "__module__", "")
        for link in entry.findall(addnodes.pending_xref):
            link.attributes.pop("refspecific", None)  # or Sphinx would guess from the suffix
            name = link["reftarget"]
            if name.isidentifier() and (target := CLASSES.get(find_class(name, module))):
                link["reftarget"] = target


def check_reference(_app: Sphinx, env: BuildEnvironment) -> None:
    """Warn about public names that the reference lacks, and about stale internal names."""
    for name in sorted(PUBLIC.keys() - env.domains.python_domain.objects.keys()):
        logger.warning(
            "%s is missing from docs/reference/api; a constant may need `autodata`", name
        )
    # A renamed internal member would otherwise appear in the reference under its new name.
    for owner, names in INTERNAL.items():
        for name in sorted(names.difference({"*"}, dir(owner), *map(own_members, owner.__mro__))):
            logger.warning("internal.toml: %s has no member %s", owner.__name__, name)


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.connect("autodoc-skip-member", skip_member)
    app.connect("autodoc-process-docstring", prepare_docstring)
    app.connect("autodoc-process-signature", shorten_defaults)
    app.connect("doctree-read", qualify_types)
    app.connect("env-check-consistency", check_reference)
    return {"parallel_read_safe": True}
