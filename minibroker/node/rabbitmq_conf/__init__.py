"""Translates a RabbitMQ configuration into settings for `minibroker serve`.

`files` finds and reads the sources, with `syntax` for the format of `rabbitmq.conf`, and `terms`
and `erlang` to turn Erlang terms into the same keys. `plugins`, `logins`, `stomp` and `listeners`
then consume the keys that MiniBroker supports. `unsupported` classifies the remaining keys: one
that restricts access stops the start, and any other causes a warning.

Source: RabbitMQ documentation, "Configuration"; the schema files of RabbitMQ 3.13 and 4.2.
"""

from __future__ import annotations

from collections.abc import Collection

from ...server.protocols import ListenerProtocol
from . import auth_backends, files, listeners, logins, plugins, stomp, unsupported
from .configuration import EQUIVALENT_SETTINGS, SHARED_KEYS, Configuration, translate_general

__all__ = ["EQUIVALENT_SETTINGS", "SHARED_KEYS", "Configuration", "translate"]


def translate(sources: files.Sources, without: Collection[ListenerProtocol] = ()) -> Configuration:
    """Translate a RabbitMQ configuration, except for the keys and listeners of some protocols.

    Raises:
        OptionError: A line is invalid, or a restriction cannot be enforced.
    """
    omitted = tuple(each.section for each in without)
    entries = {key: each for key, each in sources.entries.items() if not key.startswith(omitted)}
    config = Configuration(entries, sources.directory)
    enabled = plugins.Plugins(sources.plugins)
    plugins.translate(config, enabled)
    translate_general(config)
    logins.translate(config, has_files=sources.directory is not None)
    stomp.translate(config)
    auth_backends.translate(config, enabled)
    if sources.bitnami is not None and config.default_user is not None:
        sources.bitnami.extend(config.default_user)
    listeners.translate(config, enabled, sources.variables)
    config.enabled -= set(without)
    unsupported.classify(config)
    config.notes += sources.notes
    return config
