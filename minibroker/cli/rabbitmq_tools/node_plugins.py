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

TURNED_OFF: dict[str, dict[str, Any]] = {
    MANAGEMENT: {"management": False, "management-tls": None},
    PROMETHEUS: {"metrics": False, "metrics-tls": None},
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

    async def start(self) -> None:
        """Determine the plugins once the broker has opened its ports. Raises `OptionError`."""
        listed: set[str] = set()
        with suppress(OSError, ValueError):
            listed = read_plugins(self._directory.plugins_file)
        self.enabled = (listed - PROTOCOLS.keys()) | set(filter(self._is_listening, PROTOCOLS))
        # A broker with another configuration directory, or none, has not read the node's own file.
        if MQTT in listed and self._directory.plugins_file.parent == self._directory.config:
            await self.change(self.enabled | {MQTT})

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
        return any(each.protocol in PROTOCOLS[plugin] for each in self._process.broker._listeners)

    async def _enable(self, plugin: str, plugins: set[str]) -> bool:
        process = self._process
        # Collecting the options again also checks the restrictions that apply to the new service.
        environment = {**os.environ, "RABBITMQ_ENABLED_PLUGINS": ",".join(plugins)}
        values = collect(process.given, environment) | self._before_disabling.get(plugin, {})
        own = {name: values[name] for name in TURNED_OFF[plugin]}
        if own == TURNED_OFF[plugin] or (values["no-management"] and plugin != MQTT):
            raise OptionError(f"the broker's options turn {plugin} off")
        needs_restart = plugin == WEB_MQTT and process.values["web-mqtt"] is False
        if plugin in PROTOCOLS and process.server is not None and not self._is_listening(plugin):
            await self._open(plugin, values)
        origins = values["from-rabbitmq"] & own.keys() | process.values["from-rabbitmq"]
        process.values = process.values | own | {"from-rabbitmq": origins}
        return needs_restart

    async def _open(self, plugin: str, values: dict[str, Any]) -> None:
        process = self._process
        assert process.server is not None
        if plugin == MQTT:
            await Listeners(values).open_mqtt(process.server)
            return
        name, other = (
            ("management", PROMETHEUS) if plugin == MANAGEMENT else ("metrics", MANAGEMENT)
        )
        control = None if process.kit is None else process.kit.control
        only = values | TURNED_OFF[other]
        process.urls[name] = open_http(process.broker, only, control, process.listeners)[name]
        if process.urls[name] is None:
            raise OptionError(f"{plugin} cannot be started; the broker's log has the reason")
