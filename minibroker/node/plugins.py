"""RabbitMQ's plugins, and the `enabled_plugins` file.

This module is outside `rabbitmq_conf`, so that `rabbitmqctl` does not import the broker.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from pathlib import Path

from ..common.advice import closest_match
from ..common.userfiles import read_text
from ..server.protocols import BY_PLUGIN

PROVIDERS = {
    **{each.service: "|".join([name, *each.dependants]) for name, each in BY_PLUGIN.items()},
    "EXTERNAL": r"rabbitmq_auth_mechanism_ssl",
    "auth-cache": r"rabbitmq_auth_backend_cache",
    "auth-http": r"rabbitmq_auth_backend_http",
    "trust-store": r"rabbitmq_trust_store",
}
"""For each service, a pattern for the plugins that provide it or depend on it."""
_HTTP_SUPPORT = ("rabbitmq_management_agent", "rabbitmq_web_dispatch")
SUPPORTED: dict[str, tuple[str, ...]] = {
    **{
        name: (each.carries.plugin,) if each.carries else _HTTP_SUPPORT if each.is_http else ()
        for name, each in BY_PLUGIN.items()
    },
    **dict.fromkeys(_HTTP_SUPPORT, ()),
    "rabbitmq_amqp1_0": (),
    "rabbitmq_auth_backend_cache": (),
    "rabbitmq_auth_backend_http": (),
    "rabbitmq_auth_mechanism_ssl": (),
    "rabbitmq_consistent_hash_exchange": (),
    "rabbitmq_delayed_message_exchange": (),
}
"""The plugins whose features MiniBroker has, each with the plugins that it depends on."""
_OTHERS = """
    auth_backend_internal_loopback auth_backend_ldap auth_backend_oauth2 aws cloudwatch_exporter
    event_exchange exchange_federation federation federation_common federation_management
    federation_prometheus jms_topic_exchange lvc_exchange message_deduplication message_timestamp
    peer_discovery_aws peer_discovery_common peer_discovery_consul peer_discovery_etcd
    peer_discovery_k8s prelaunch queue_federation random_exchange recent_history_exchange
    routing_node_stamp rtopic_exchange sharding shovel shovel_management shovel_prometheus stream
    stream_common stream_management top tracing trust_store web_mqtt_examples web_stomp_examples
"""
KNOWN = {*SUPPORTED, *(f"rabbitmq_{each}" for each in _OTHERS.split())}
"""The plugins of RabbitMQ 3.10, 3.13 and 4.2, and the common community plugins."""
MISSPELLING_RATIO = 0.92
"""The similarity from which an unknown name is a misspelling. All names share a long prefix."""
DEFAULT_PLUGINS = frozenset(name for name, each in BY_PLUGIN.items() if each.is_default)
"""The plugins of a node without an `enabled_plugins` file."""


def plugin_names(text: str) -> list[str]:
    """Return the names in an `enabled_plugins` file or in `RABBITMQ_ENABLED_PLUGINS`."""
    return re.findall(r"\w+", re.sub(r"%.*", "", text))


def intended_plugin(name: str) -> str | None:
    """Return the plugin that a name appears to misspell, if any."""
    return None if name in KNOWN else closest_match(name, KNOWN, MISSPELLING_RATIO)


def unsupported_warning(names: Collection[str]) -> str:
    """Return the warning for enabled plugins that MiniBroker does not have."""
    text = f"plugins not supported: {', '.join(names)}"
    if intended := next(filter(None, map(intended_plugin, list(names)[: len(KNOWN)])), None):
        text += f"; did you mean {intended}?"
    if any("shovel" in name or "federation" in name for name in names):
        return f"{text}; to forward messages, use a bridge (minibroker bridge --help)"
    return text


def with_dependencies(plugins: Iterable[str]) -> set[str]:
    """Return the plugins together with those that they depend on."""
    return {each for plugin in plugins for each in (plugin, *_dependencies(plugin))}


def _dependencies(plugin: str) -> Iterable[str]:
    if plugin in SUPPORTED:
        return SUPPORTED[plugin]
    return with_dependencies(
        name for name, each in BY_PLUGIN.items() if re.fullmatch(PROVIDERS[each.service], plugin)
    )


def read_plugins(file: Path) -> set[str]:
    """Return the plugins in an `enabled_plugins` file. Raises `OSError` or `ValueError`."""
    try:
        return set(plugin_names(read_text(file)))
    except FileNotFoundError:
        return set(DEFAULT_PLUGINS)
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from None


def write_plugins(file: Path, plugins: Iterable[str]) -> None:
    """Write an `enabled_plugins` file. Raises `OSError`."""
    file.write_text(f"[{','.join(sorted(plugins))}].\n", encoding="utf-8")
