"""Names of a package that are imported when somebody asks for them.

A package that imports its modules at once is locked meanwhile. Another thread that begins with one
of these modules has locked that, and waits for the package: neither can go on.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any


def lazy_getattr(package: str, homes: Mapping[str, str]) -> Callable[[str], Any]:
    """The `__getattr__` of a package: `homes` says which of its modules has a name.

    `module:name` is for one that has another name there. All modules of the package can be asked
    for, too.
    """

    def get(name: str) -> Any:
        home = homes.get(name)
        if home is not None:
            module, _, there = home.partition(":")
            value = getattr(import_module(f"{package}.{module}"), there or name)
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
