"""The RabbitMQ plugins whose function MiniBroker has, and the `enabled_plugins` file."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from ...common.userfiles import read_text

MANAGEMENT, PROMETHEUS = "rabbitmq_management", "rabbitmq_prometheus"
MQTT, WEB_MQTT = "rabbitmq_mqtt", "rabbitmq_web_mqtt"
_HTTP_SUPPORT = ("rabbitmq_management_agent", "rabbitmq_web_dispatch")
PLUGINS: dict[str, tuple[str, ...]] = {
    MANAGEMENT: _HTTP_SUPPORT,
    PROMETHEUS: _HTTP_SUPPORT,
    MQTT: (),
    WEB_MQTT: (MQTT,),
    **dict.fromkeys(_HTTP_SUPPORT, ()),
    "rabbitmq_amqp1_0": (),
    "rabbitmq_auth_mechanism_ssl": (),
    "rabbitmq_consistent_hash_exchange": (),
    "rabbitmq_delayed_message_exchange": (),
}
"""Each plugin, with the plugins that it depends on."""
DEFAULT_PLUGINS = frozenset({MANAGEMENT, PROMETHEUS})
"""The plugins of a node without an `enabled_plugins` file."""


def with_dependencies(plugins: Iterable[str]) -> set[str]:
    """Return the plugins together with those that they depend on."""
    return {each for plugin in plugins for each in (plugin, *PLUGINS.get(plugin, ()))}


def read_plugins(file: Path) -> set[str]:
    """Return the plugins in an `enabled_plugins` file. Raises `OSError` or `ValueError`."""
    try:
        return set(re.findall(r"\w+", re.sub(r"%.*", "", read_text(file))))
    except FileNotFoundError:
        return set(DEFAULT_PLUGINS)


def write_plugins(file: Path, plugins: Iterable[str]) -> None:
    """Write an `enabled_plugins` file. Raises `OSError`."""
    file.write_text(f"[{','.join(sorted(plugins))}].\n", encoding="utf-8")
