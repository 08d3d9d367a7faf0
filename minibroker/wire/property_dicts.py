"""Fast conversion of message properties to dicts, for code that runs for each message.

The tests are written out, because a loop over the names takes three times as long.
"""

from __future__ import annotations

from typing import Any

from .properties import Properties


def all_properties(properties: Properties) -> dict[str, Any]:
    """Return the properties that are present, by name and in AMQP's order."""
    values: dict[str, Any] = {}
    if properties.content_type is not None:
        values["content_type"] = properties.content_type
    if properties.content_encoding is not None:
        values["content_encoding"] = properties.content_encoding
    if properties.headers is not None:
        values["headers"] = properties.headers
    add_metadata(properties, values)
    return values


def add_metadata(properties: Properties, values: dict[str, Any]) -> None:  # noqa: C901 -- one test per property
    """Add the properties that are present, except for content type, encoding and headers."""
    if properties.delivery_mode is not None:
        values["delivery_mode"] = properties.delivery_mode
    if properties.priority is not None:
        values["priority"] = properties.priority
    if properties.correlation_id is not None:
        values["correlation_id"] = properties.correlation_id
    if properties.reply_to is not None:
        values["reply_to"] = properties.reply_to
    if properties.expiration is not None:
        values["expiration"] = properties.expiration
    if properties.message_id is not None:
        values["message_id"] = properties.message_id
    if properties.timestamp is not None:
        values["timestamp"] = properties.timestamp
    if properties.type is not None:
        values["type"] = properties.type
    if properties.user_id is not None:
        values["user_id"] = properties.user_id
    if properties.app_id is not None:
        values["app_id"] = properties.app_id
    if properties.cluster_id is not None:
        values["cluster_id"] = properties.cluster_id
