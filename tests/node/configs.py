"""Flattens a `ServeConfig`, so that a table of test cases can name any of its settings."""

from dataclasses import asdict, fields

from minibroker.node.config import TLSOptions
from minibroker.node.option_table import PROFILE_SETTINGS
from minibroker.node.options import collect
from minibroker.server.protocols import STANDARD_PORTS


def settings_of(config):
    """Return the settings by option name, and the listeners by RabbitMQ's name for them.

    A listener is its host and port, followed by the TLS options that differ from the defaults.
    """
    records = config, config.settings
    found = {each.name: getattr(record, each.name) for record in records for each in fields(record)}
    found |= {name: getattr(config.profile, name) for name in PROFILE_SETTINGS}
    found = {name.replace("_", "-"): value for name, value in found.items()}
    found |= {name: [] for name in STANDARD_PORTS}
    defaults = asdict(TLSOptions("")).items()
    for each in config.listeners:
        tls = [dict(asdict(each.tls).items() - defaults)] if each.tls else []
        for options in tls:
            options.pop("origin", None)
        found[each.name].append(each.unix or (each.host, each.port, *tls))
    return found


def collect_settings(given, environment):
    return settings_of(collect(given, environment))
