"""Applies `rabbitmq-plugins enable` and `disable` in the process of `minibroker serve`."""

from __future__ import annotations

import logging
import os
from contextlib import suppress

from ...node.option_error import OptionError
from ...node.options import collect
from ...node.plugins import DEFAULT_PLUGINS, read_plugins, with_dependencies
from ...node.ports import Ports, with_previous_ports
from ...node.process import BrokerProcess
from ...server.protocols import BY_PLUGIN
from .nodes import NodeDirectory, PreviousRun

logger = logging.getLogger("minibroker.serve")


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
            self._pending = self._listed & {*(BY_PLUGIN.keys() - DEFAULT_PLUGINS), *earlier}
        for plugin in previous["disabled_plugins"] if previous else ():
            if plugin not in with_dependencies(self._listed):
                self._disable(plugin)

    async def start(self) -> None:
        """Determine the plugins once the broker has opened its ports. Raises `OptionError`."""
        listening = set(filter(self._is_listening, BY_PLUGIN))
        self.enabled = (self._listed - BY_PLUGIN.keys()) | listening
        await self.change(self.enabled | self._pending)

    async def change(self, enabled: set[str]) -> bool:
        """Replace the set of plugins, and return whether a part of that needs a restart.

        Raises:
            OptionError: An option turns a service off, or its port cannot be opened.
        """
        before, after = with_dependencies(self.enabled), with_dependencies(enabled)
        process, needs_restart = self._process, False
        for plugin in BY_PLUGIN:
            if plugin in after - before:
                await self._enable(plugin, after)
                self.enabled |= {plugin} & enabled
            elif plugin in before - after:
                self._disable(plugin)
                needs_restart = True
        self.enabled = enabled
        return needs_restart and process.server is not None

    def without_port(self) -> list[str]:
        """Return the enabled plugins that have no open port, although the broker is running."""
        enabled = BY_PLUGIN.keys() & self.enabled if self._process.server is not None else ()
        return sorted(each for each in enabled if not self._is_listening(each))

    def _disable(self, plugin: str) -> None:
        self._process.config = self._process.config.with_service(BY_PLUGIN[plugin], None)
        self.disabled.add(plugin)

    def _is_listening(self, plugin: str) -> bool:
        names = [BY_PLUGIN[plugin].name_with(tls) for tls in (False, True)]
        return any(each.protocol in names for each in self._process.broker._listeners)

    async def _enable(self, plugin: str, plugins: set[str]) -> None:
        process, protocol = self._process, BY_PLUGIN[plugin]
        # Collecting the options again also checks the restrictions that apply to the new service.
        environment = {**os.environ, "RABBITMQ_ENABLED_PLUGINS": ",".join(plugins)}
        config = with_previous_ports(collect(process.given, environment), self._ports)
        if config.with_service(protocol, None) == config:
            if not protocol.is_optional:
                raise OptionError(f"the broker's options turn {plugin} off")
            for note in config.notes:
                if note not in process.config.notes:
                    logger.warning("%s", note)
        if process.server is not None and not self._is_listening(plugin):
            await process.listeners.open(config, protocol)
            if protocol.is_default and not self._is_listening(plugin):
                raise OptionError(f"{plugin} cannot be started; the broker's log has the reason")
        process.config = process.config.with_service(protocol, config)
        self.disabled.discard(plugin)
