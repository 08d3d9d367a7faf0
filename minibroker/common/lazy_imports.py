"""Lazy imports of modules, and of a package's public names.

Eager imports can deadlock. One thread holds the package's import lock and waits for a submodule,
while another thread has started with that submodule and waits for the package.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from types import ModuleType
from typing import Any


class LazyModule:
    """A stand-in for a module, which imports it when the first attribute is read.

    Import the real module under `TYPE_CHECKING`. Unlike a name that is imported there, annotations
    such as `module.Class` also resolve at run time.
    """

    __slots__ = ("_module", "_name")

    def __init__(self, name: str) -> None:
        self._name = name
        self._module: ModuleType | None = None

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # Tools such as freezegun probe every global of every module.
            raise AttributeError(name)
        if self._module is None:
            self._module = import_module(self._name)
        return getattr(self._module, name)


def imported_class(module: str, name: str) -> type | None:
    """Return a class, or `None` if its module is not imported yet, so that it has no instances."""
    return getattr(sys.modules.get(module), name, None)


def lazy_getattr(package: str, modules: Mapping[str, str]) -> Callable[[str], Any]:
    """Return a `__getattr__` function for a package that imports each name on first use.

    `modules` maps each name to the submodule that defines it, or to `module:name` if the name is
    different there. A module outside the package starts with `..`. The package's submodules are
    available as attributes, too.
    """

    def get(name: str) -> Any:
        home = modules.get(name)
        if home is not None:
            module, _, attribute = home.partition(":")
            relative = module if module.startswith(".") else f".{module}"
            value = getattr(import_module(relative, package), attribute or name)
            setattr(sys.modules[package], name, value)
            return value
        full = f"{package}.{name}"
        if not name.startswith("_"):
            try:
                return import_module(full)
            except ModuleNotFoundError as error:
                if error.name != full:
                    raise
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return get
