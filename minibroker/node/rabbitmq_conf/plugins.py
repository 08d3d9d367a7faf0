"""Applies the list of enabled plugins: a service whose plugin is not in the list is off.

Source: RabbitMQ documentation, "Plugins".
"""

from __future__ import annotations

import re

from ...server.protocols import BY_PLUGIN
from ..option_error import OptionError
from ..plugins import PROVIDERS, SUPPORTED, plugin_names, unsupported_warning
from .configuration import Configuration
from .syntax import Entry


class Plugins:
    """The enabled plugins. Without a list, no service is enabled or disabled explicitly."""

    def __init__(self, listed: Entry | None) -> None:
        self._is_listed = listed is not None
        self.names = [] if listed is None else plugin_names(listed.value)
        self.location = "" if listed is None else listed.location

    def enable(self, service: str) -> bool:
        """Return whether the list has a plugin for a service in `PROVIDERS`."""
        return any(map(re.compile(PROVIDERS[service]).fullmatch, self.names))

    def disable(self, service: str) -> bool:
        """Return whether there is a list, and it has no plugin for a service in `PROVIDERS`."""
        return self._is_listed and not self.enable(service)


def translate(config: Configuration, plugins: Plugins) -> None:
    """Remove the keys that would apply without their plugin, and report unsupported plugins.

    The other keys of a disabled plugin remain, because an option can still enable its service.
    """
    if plugins.enable("trust-store"):
        raise OptionError(
            f"{plugins.location}: MiniBroker cannot enforce the restriction of "
            "rabbitmq_trust_store; remove the plugin to trust ssl_options.cacertfile alone"
        )
    mechanisms = config.keys("auth_mechanisms.")
    external = [key for key in mechanisms if config.remaining[key] == "EXTERNAL"]
    if external and external == mechanisms and plugins.disable("EXTERNAL"):
        text = f"no client could log in; add {PROVIDERS['EXTERNAL']} to {plugins.location}"
        raise config.error(external[0], text)
    for service, keys in (
        ("EXTERNAL", external),
        ("management", config.keys("management.load_definitions")),
        *(
            (each.service, config.keys(each.section + part))
            for each in BY_PLUGIN.values()
            if not each.is_default
            for part in (("tcp.", "ssl.", "port") if each.is_http else ("listeners.",))
        ),
        ("trust-store", config.keys("trust_store.")),
    ):
        for key in keys if plugins.disable(service) else ():
            config.ignore(key, f"has no effect, because its plugin is not in {plugins.location}")
    if missing := [name for name in dict.fromkeys(plugins.names) if name not in SUPPORTED]:
        config.notes.append(f"{plugins.location}: {unsupported_warning(missing)}")
