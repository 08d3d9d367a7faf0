"""The plugins that provide a service, and the `enabled_plugins` file."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from ...common.userfiles import read_text
from ...node.rabbitmq_conf.plugins import PROVIDERS, SUPPORTED, plugin_names
from ...server.protocols import BY_PLUGIN

DEFAULT_PLUGINS = frozenset(name for name, each in BY_PLUGIN.items() if each.is_default)
"""The plugins of a node without an `enabled_plugins` file."""


def with_dependencies(plugins: Iterable[str]) -> set[str]:
    """Return the plugins together with those that they depend on."""
    return {each for plugin in plugins for each in (plugin, *_dependencies(plugin))}


def _dependencies(plugin: str) -> Iterable[str]:
    if plugin in SUPPORTED:
        return SUPPORTED[plugin]
    return with_dependencies(
        name for name, each in BY_PLUGIN.items() if re.fullmatch(PROVIDERS[each.service], plugin)
    )


def read_plugins(file: Path) -> set[str]:
    """Return the plugins in an `enabled_plugins` file. Raises `OSError` or `ValueError`."""
    try:
        return set(plugin_names(read_text(file)))
    except FileNotFoundError:
        return set(DEFAULT_PLUGINS)


def write_plugins(file: Path, plugins: Iterable[str]) -> None:
    """Write an `enabled_plugins` file. Raises `OSError`."""
    file.write_text(f"[{','.join(sorted(plugins))}].\n", encoding="utf-8")
