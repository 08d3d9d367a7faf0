"""The plugins that provide a service, and the `enabled_plugins` file."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from ...common.userfiles import read_text
from ..rabbitmq_conf.plugins import PROVIDERS, SUPPORTED, plugin_names

MANAGEMENT, PROMETHEUS = "rabbitmq_management", "rabbitmq_prometheus"
MQTT, WEB_MQTT = "rabbitmq_mqtt", "rabbitmq_web_mqtt"
DEFAULT_PLUGINS = frozenset({MANAGEMENT, PROMETHEUS})
"""The plugins of a node without an `enabled_plugins` file."""


def with_dependencies(plugins: Iterable[str]) -> set[str]:
    """Return the plugins together with those that they depend on."""
    return {each for plugin in plugins for each in (plugin, *_dependencies(plugin))}


def _dependencies(plugin: str) -> Iterable[str]:
    if plugin in SUPPORTED:
        return SUPPORTED[plugin]
    services = {"management": MANAGEMENT, "metrics": PROMETHEUS, "web-mqtt": WEB_MQTT}
    return with_dependencies(
        each for service, each in services.items() if re.fullmatch(PROVIDERS[service], plugin)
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
