"""Applies `rabbitmq-plugins enable` and `disable` in the process of `minibroker serve`."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ...server.settings import OptionError
from ..listeners import Listeners, open_http
from ..options import collect
from .nodes import NodeDirectory
from .plugin_table import MANAGEMENT, MQTT, PROMETHEUS, WEB_MQTT, read_plugins, with_dependencies

if TYPE_CHECKING:
    from ..serve import BrokerProcess

MQTT_PORT = 1883
TURNED_OFF: dict[str, dict[str, Any]] = {
    MANAGEMENT: {"management": False},
    PROMETHEUS: {"metrics": False},
    MQTT: {"mqtt": [], "mqtt-listen": []},
    WEB_MQTT: {"web-mqtt": False},
}
"""For each plugin that provides a service, the option values that turn the service off."""
PROTOCOLS = {
    MANAGEMENT: {"http", "https"},
    PROMETHEUS: {"http/prometheus", "https/prometheus"},
    MQTT: {"mqtt", "mqtt/ssl"},
}
"""The listener protocols of each plugin that has its own ports."""


class NodePlugins:
    """The plugins of a node. A new port opens at once, and an open one closes at `stop_app`."""

    def __init__(self, process: BrokerProcess, directory: NodeDirectory) -> None:
        self._process = process
        self._directory = directory
        self.enabled: set[str] = set()
        """The explicitly enabled plugins."""
        self._before_disabling: dict[str, dict[str, Any]] = {}
        """The option values of each disabled service, so that it returns on the same port."""

    def detect(self) -> None:
        """Determine the plugins of a broker that has just opened its ports."""
        with suppress(OSError, ValueError):
            self.enabled = read_plugins(self._directory.plugins_file) - PROTOCOLS.keys()
        self.enabled |= set(filter(self._is_listening, PROTOCOLS))

    async def change(self, enabled: set[str]) -> bool:
        """Replace the set of plugins, and return whether a part of that needs a restart.

        Raises:
            OptionError: An option turns a service off, or its port cannot be opened.
        """
        before, after = with_dependencies(self.enabled), with_dependencies(enabled)
        process, needs_restart = self._process, False
        for plugin, off in TURNED_OFF.items():
            if plugin in after - before:
                needs_restart |= await self._enable(plugin, after)
                self.enabled |= {plugin} & enabled
            elif plugin in before - after:
                self._before_disabling[plugin] = {name: process.values[name] for name in off}
                process.values = process.values | off
                needs_restart = True
        self.enabled = enabled
        return needs_restart and process.server is not None

    def _is_listening(self, plugin: str) -> bool:
        return any(each.protocol in PROTOCOLS[plugin] for each in self._process.broker.listeners)

    async def _enable(self, plugin: str, plugins: set[str]) -> bool:
        process = self._process
        values = self._configured(plugin, plugins) | self._before_disabling.get(plugin, {})
        own = {name: values[name] for name in TURNED_OFF[plugin]}
        if own == TURNED_OFF[plugin] or (values["no-management"] and plugin != MQTT):
            raise OptionError(f"the broker's options turn {plugin} off")
        needs_restart = plugin == WEB_MQTT and process.values["web-mqtt"] is False
        if plugin in PROTOCOLS and process.server is not None and not self._is_listening(plugin):
            await self._open(plugin, values)
        process.values = process.values | own
        return needs_restart

    def _configured(self, plugin: str, plugins: set[str]) -> dict[str, Any]:
        """Return the options for these plugins. This checks the restrictions that now apply."""
        given = self._process.given
        environment = {**os.environ, "RABBITMQ_ENABLED_PLUGINS": ",".join(plugins)}
        values = collect(given, environment)
        if plugin == MQTT and not values["mqtt"] and not values["mqtt-listen"]:
            address = f"[{values['host']}]:{MQTT_PORT if values['port'] else 0}"
            values = collect({**given, "mqtt": [address]}, environment)
        return values

    async def _open(self, plugin: str, values: dict[str, Any]) -> None:
        process = self._process
        assert process.server is not None
        if plugin == MQTT:
            await Listeners(values).open_mqtt(process.server)
            return
        name, other = ("management", PROMETHEUS) if plugin == MANAGEMENT else ("metrics", MANAGEMENT)
        control = None if process.kit is None else process.kit.control
        process.urls[name] = open_http(process.broker, values | TURNED_OFF[other], control)[name]
        if process.urls[name] is None:
            raise OptionError(f"{plugin} cannot be started; the broker's log has the reason")
