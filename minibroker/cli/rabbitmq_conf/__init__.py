"""Translates a RabbitMQ configuration into settings for `minibroker serve`.

`files` finds and reads the sources, with `syntax` for the format of `rabbitmq.conf`, and `terms`
and `erlang` to turn Erlang terms into the same keys. `plugins`, `logins` and `listeners` then
consume the keys that MiniBroker supports. `unsupported` classifies the remaining keys: one that
restricts access stops the start, and any other causes a warning.

Source: RabbitMQ documentation, "Configuration"; the schema files of RabbitMQ 3.13 and 4.2.
"""

from __future__ import annotations

from collections.abc import Mapping

from . import files, listeners, logins, plugins, unsupported
from .configuration import EQUIVALENT_SETTINGS, SHARED_KEYS, Configuration, translate_general

__all__ = ["EQUIVALENT_SETTINGS", "SHARED_KEYS", "Configuration", "read_configuration"]


def read_configuration(
    path: str | None, environment: Mapping[str, str], bitnami: bool | None = None
) -> Configuration:
    """Read a RabbitMQ configuration, then apply the environment variables on top.

    Args:
        path: A file, or a directory like `/etc/rabbitmq`. With `None`, only the variables for the
            default user, the Erlang arguments and the plugins are read.
        environment: The environment variables.
        bitnami: Whether the variables of Bitnami's image apply. `None` infers it from them.

    Raises:
        OSError: A file cannot be read.
        OptionError: A line is invalid, or a restriction cannot be enforced.
    """
    sources = files.read_sources(path, environment, bitnami)
    config = Configuration(sources.entries, sources.directory)
    enabled = plugins.Plugins(sources.plugins)
    plugins.translate(config, enabled)
    translate_general(config)
    logins.translate(config, has_files=path is not None)
    if sources.bitnami is not None and config.default_user is not None:
        sources.bitnami.extend(config.default_user)
    listeners.translate(config, enabled, sources.variables)
    unsupported.classify(config)
    config.notes += sources.notes
    return config
