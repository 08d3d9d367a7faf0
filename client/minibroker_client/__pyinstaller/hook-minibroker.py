"""PyInstaller hook for the broker. Development packages are omitted; some have their own hooks."""

from __future__ import annotations

from importlib.util import find_spec
from pkgutil import iter_modules

from PyInstaller.utils.hooks import collect_submodules

DEVELOPMENT_PACKAGES = frozenset(
    {"admin", "cli", "container", "kombu", "node", "processes", "recording", "snapshots", "testing"}
)

_broker = find_spec("minibroker")
_search_paths = None if _broker is None else _broker.submodule_search_locations
hiddenimports = [
    name
    for module in iter_modules(_search_paths, "minibroker.")
    if module.name.partition(".")[2] not in DEVELOPMENT_PACKAGES
    for name in (collect_submodules(module.name) if module.ispkg else [module.name])
]
