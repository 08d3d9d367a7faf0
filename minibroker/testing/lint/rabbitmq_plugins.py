"""What a RabbitMQ has only with a plugin that somebody has to enable.

Source: RabbitMQ documentation, "Plugins"; the one for delays is not part of RabbitMQ.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

PLUGINS = {
    "x-delayed-message": "rabbitmq_delayed_message_exchange",
    "x-consistent-hash": "rabbitmq_consistent_hash_exchange",
}
"""By the exchange type that it brings."""


def missing_plugin(
    kind: str, arguments: Mapping[str, object], plugins: Collection[str]
) -> tuple[str, str] | None:
    """The exchange type and its plugin that such an exchange needs besides those that are there."""
    for each in (kind, arguments.get("x-delayed-type")):
        plugin = PLUGINS.get(each) if isinstance(each, str) else None
        if isinstance(each, str) and plugin is not None and plugin not in plugins:
            return each, plugin
    return None
