"""Makes `import kombu` load `minibroker_client`, as if a program's imports had been changed.

    python -m as_kombu PROGRAM          runs a program
    python -m as_kombu -m PACKAGE.NAME  runs a module
    python -m pytest -p as_kombu        runs tests

Kombu internals that the client lacks, such as its event loop, can be imported but do nothing.
"""

from __future__ import annotations

import importlib
import runpy
import sys
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING
from unittest.mock import MagicMock

if TYPE_CHECKING:
    from types import ModuleType

OLD, NEW = "kombu", "minibroker_client"
INTERNALS = ("kombu.asynchronous", "kombu.transport.redis", "kombu.transport.SQS")
"""Kombu internals that are replaced by stubs: its event loop and backend transports."""


def is_below(name: str, module: str) -> bool:
    """Return whether `name` is `module` or one of its submodules."""
    return name == module or name.startswith(f"{module}.")


class KombuImportHook(MetaPathFinder, Loader):
    """An import hook that resolves `kombu` modules to `minibroker_client` modules."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return a spec for a `kombu` module, or None to defer to the other finders."""
        return ModuleSpec(name, self, is_package=True) if is_below(name, OLD) else None

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        """Return the client's module, so that classes are not duplicated, or None for a stub."""
        if any(is_below(spec.name, each) for each in INTERNALS):
            return None
        module = importlib.import_module(NEW + spec.name.removeprefix(OLD))
        spec.loader_state = module.__spec__, module.__loader__, module.__package__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore a client module's import attributes, or make a stub provide any attribute."""
        spec = module.__spec__
        if spec is None or spec.loader_state is None:
            vars(module)["__getattr__"] = lambda name: vars(module).setdefault(name, MagicMock())
        else:
            module.__spec__, module.__loader__, module.__package__ = spec.loader_state


sys.meta_path.insert(0, KombuImportHook())

if __name__ == "__main__":
    del sys.argv[0]
    if sys.argv[0] == "-m":
        del sys.argv[0]
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        runpy.run_path(sys.argv[0], run_name="__main__")
