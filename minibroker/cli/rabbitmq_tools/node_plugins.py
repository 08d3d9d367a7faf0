"""Applies `rabbitmq-plugins enable` and `disable` in the process of `minibroker serve`."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ...server.settings import OptionError
from ..listeners import Listeners, open_http, open_web_mqtt
from ..options import collect
from ..ports import Ports, with_previous_ports
from .nodes import NodeDirectory, PreviousRun
from .plugin_table import MANAGEMENT, MQTT, PROMETHEUS, WEB_MQTT, read_plugins, with_dependencies

if TYPE_CHECKING:
    from ..serve import BrokerProcess

TURNED_OFF: dict[str, dict[str, Any]] = {
    MANAGEMENT: {"management": False, "management-tls": None},
    PROMETHEUS: {"metrics": False, "metrics-tls": None},
    MQTT: {"mqtt": [], "mqtt-listen": []},
    WEB_MQTT: {"web-mqtt": False, "web-mqtt-port": False, "web-mqtt-tls": None},
}
"""For each plugin that provides a service, the option values that turn the service off."""
PROTOCOLS = {
    MANAGEMENT: {"http", "https"},
    PROMETHEUS: {"http/prometheus", "https/prometheus"},
    MQTT: {"mqtt", "mqtt/ssl"},
    WEB_MQTT: {"http/web-mqtt", "https/web-mqtt"},
}
"""The listener protocols of each of those plugins."""


class NodePlugins:
    """The plugins of a node. A new port opens at once, and an open one closes at `stop_app`."""

    def __init__(
        self,
        process: BrokerProcess,
        directory: NodeDirectory,
        ports: Ports,
        previous: PreviousRun | None,
    ) -> None:
        """Read the list of plugins. With `ports`, a service returns on its earlier port."""
        self._process = process
        self._ports = ports
        self._listed: set[str] = set()
        with suppress(OSError, ValueError):
            self._listed = read_plugins(directory.plugins_file)
        self.enabled: set[str] = set()
        """The explicitly enabled plugins."""
        self.disabled: set[str] = set()
        """The plugins whose services `rabbitmq-plugins` has turned off."""
        self._pending: set[str] = set()
        """The listed plugins that the broker's options may not have started."""
        # A broker with another configuration directory, or none, has not read the node's own file.
        if directory.plugins_file.parent == directory.config:
            earlier = previous["plugins"] if previous else []
            self._pending = self._listed & {MQTT, WEB_MQTT, *earlier}
        for plugin in previous["disabled_plugins"] if previous else ():
            if plugin not in with_dependencies(self._listed):
                self._disable(plugin)

    async def start(self) -> None:
        """Determine the plugins once the broker has opened its ports. Raises `OptionError`."""
        listening = set(filter(self._is_listening, PROTOCOLS))
        self.enabled = (self._listed - PROTOCOLS.keys()) | listening
        await self.change(self.enabled | self._pending)

    async def change(self, enabled: set[str]) -> bool:
        """Replace the set of plugins, and return whether a part of that needs a restart.

        Raises:
            OptionError: An option turns a service off, or its port cannot be opened.
        """
        before, after = with_dependencies(self.enabled), with_dependencies(enabled)
        process, needs_restart = self._process, False
        for plugin in TURNED_OFF:
            if plugin in after - before:
                await self._enable(plugin, after)
                self.enabled |= {plugin} & enabled
            elif plugin in before - after:
                self._disable(plugin)
                needs_restart = True
        self.enabled = enabled
        return needs_restart and process.server is not None

    def _disable(self, plugin: str) -> None:
        self._process.values = self._process.values | TURNED_OFF[plugin]
        self.disabled.add(plugin)

    def _is_listening(self, plugin: str) -> bool:
        return any(each.protocol in PROTOCOLS[plugin] for each in self._process.broker._listeners)

    async def _enable(self, plugin: str, plugins: set[str]) -> None:
        process = self._process
        # Collecting the options again also checks the restrictions that apply to the new service.
        environment = {**os.environ, "RABBITMQ_ENABLED_PLUGINS": ",".join(plugins)}
        values = collect(process.given, environment)
        on_same_ports = with_previous_ports(values, self._ports)
        own = {name: on_same_ports[name] for name in TURNED_OFF[plugin]}
        values |= own
        is_http = plugin in {MANAGEMENT, PROMETHEUS}
        if own == TURNED_OFF[plugin] or (values["no-management"] and is_http):
            raise OptionError(f"the broker's options turn {plugin} off")
        if process.server is not None and not self._is_listening(plugin):
            await self._open(plugin, values)
        origins = values["from-rabbitmq"] & own.keys() | process.values["from-rabbitmq"]
        process.values = process.values | own | {"from-rabbitmq": origins}
        self.disabled.discard(plugin)

    async def _open(self, plugin: str, values: dict[str, Any]) -> None:
        process = self._process
        assert process.server is not None
        if plugin == MQTT:
            await Listeners(values).open_mqtt(process.server)
            return
        if plugin == WEB_MQTT:
            open_web_mqtt(process.broker, values, process.listeners)
            return
        name, other = (
            ("management", PROMETHEUS) if plugin == MANAGEMENT else ("metrics", MANAGEMENT)
        )
        control = None if process.kit is None else process.kit.control
        only = values | TURNED_OFF[other]
        process.urls[name] = open_http(process.broker, only, control, process.listeners)[name]
        if process.urls[name] is None:
            raise OptionError(f"{plugin} cannot be started; the broker's log has the reason")
