"""PyInstaller hook for the broker. Development packages are omitted; some have their own hooks."""

from __future__ import annotations

from importlib.util import find_spec
from pkgutil import iter_modules

from PyInstaller.utils.hooks import collect_submodules

DEVELOPERS = frozenset({"cli", "kombu", "recording", "testing"})

_broker = find_spec("minibroker")
_places = None if _broker is None else _broker.submodule_search_locations
hiddenimports = [
    name
    for module in iter_modules(_places, "minibroker.")
    if module.name.partition(".")[2] not in DEVELOPERS
    for name in (collect_submodules(module.name) if module.ispkg else [module.name])
]
