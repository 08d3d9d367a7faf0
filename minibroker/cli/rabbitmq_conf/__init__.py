"""Translates a RabbitMQ configuration into settings for `minibroker serve`.

`files` finds and reads the sources, with `syntax` for the format of `rabbitmq.conf`. `logins` and
`listeners` then consume the keys that MiniBroker supports. `unsupported` classifies the remaining
keys: one that restricts access stops the start, and any other causes a warning.

Source: RabbitMQ documentation, "Configuration"; the schema files of RabbitMQ 3.13 and 4.2.
"""

from __future__ import annotations

from collections.abc import Mapping

from . import files, listeners, logins, unsupported
from .configuration import EQUIVALENT_SETTINGS, SHARED_KEYS, Configuration, translate_general

__all__ = ["EQUIVALENT_SETTINGS", "SHARED_KEYS", "Configuration", "read_configuration"]


def read_configuration(path: str | None, environment: Mapping[str, str]) -> Configuration:
    """Read a RabbitMQ configuration, then apply the environment variables on top.

    Args:
        path: A file, or a directory with `rabbitmq.conf` and `conf.d`. If a key is repeated, the
            last value wins. With `None`, only the `RABBITMQ_DEFAULT_*` variables are read.
        environment: The environment variables.

    Raises:
        OSError: A file cannot be read.
        OptionError: A line is invalid, or a restriction cannot be enforced.
    """
    sources = files.read_sources(path, environment)
    config = Configuration(sources.entries)
    translate_general(config)
    logins.translate(config, has_files=path is not None)
    listeners.translate(config, sources)
    unsupported.classify(config)
    config.notes += sources.notes
    return config
