"""Converts MQTT topics and properties to and from AMQP 0-9-1.

Source: RabbitMQ's `mc_mqtt` and `rabbit_mqtt_util`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from typing import Any

from ...model.arguments import MAX_EXPIRY
from ...wire import mqtt
from ...wire.fields import Table
from ...wire.mqtt import MQTTError, PropertyValues, Reader, Reason
from ...wire.properties import MAX_TEXT, PERSISTENT, Properties
from ...wire.typed_values import RawLongString

Shape = tuple[str, ...]

TRANSIENT = 1
MAX_STRING_SIZE = 65_535
"""Maximum size of an MQTT string, in bytes."""
REPLY, CORRELATION = "x-reply-to-topic", "x-correlation-id"
"""RabbitMQ's headers for the response topic and for correlation data that is not a short string."""
RETAIN, FORMAT = "x-mqtt-retain", "x-mqtt-payload-format"
"""MiniBroker's headers for the retain flag and the payload format indicator."""
CLIENT = "x-opt-mqtt-client-id"
"""The header for the publisher's client ID, set only if the publisher has a no-local
subscription.
"""
TOPIC, DUE = "x-mqtt-topic", "x-mqtt-due"
"""Headers of a stored message: its topic, and its expiry time in milliseconds since the epoch."""
EXACT = "x-mqtt-properties"
"""The header that holds, in MQTT encoding, the properties that conversion to AMQP would alter."""
_ROUTING = {"CC", "BCC"}
"""Headers that AMQP treats as additional routing keys."""
_HIDDEN = {REPLY, CORRELATION, RETAIN, FORMAT, CLIENT, TOPIC, DUE, EXACT, *_ROUTING}
DEATH_HEADER_PREFIXES = ("x-first-death-", "x-last-death-")
"""Name prefixes of the dead-letter headers, which a delayed will acquires."""
_TO_KEY = str.maketrans("/+", ".*")
_DEFAULT_PROPERTIES = Properties(delivery_mode=TRANSIENT), Properties(delivery_mode=PERSISTENT)
"""Properties of a message without any, by QoS. Shared, so they are validated and encoded once."""


@lru_cache(1000)
def key_of(topic: str) -> str:
    """Convert a topic to a routing key, or a topic filter to a binding key."""
    return topic.translate(_TO_KEY)


def topic_of(key: str) -> str:
    """Convert a routing key to a topic by replacing dots with slashes. Also normalizes a topic."""
    return key.replace(".", "/")


def filter_of(key: str) -> str:
    """Convert a binding key to a topic filter. Only a whole word `*` becomes `+`."""
    return "/".join("+" if word == "*" else word for word in key.split("."))


def is_valid_filter(topic_filter: str) -> bool:
    """Return whether `+` and `#` are whole levels and `#` is the last one (MQTT 5, 4.7.1)."""
    levels = topic_filter.split("/")
    return bool(topic_filter) and all(
        level == "+" or (level == "#" and position == len(levels)) or not {"+", "#"} & {*level}
        for position, level in enumerate(levels, 1)
    )


def shape_of(topic_filter: str) -> Shape:
    """Return a filter's shape: its levels, with everything but the wildcards blanked out."""
    return tuple(level if level in {"+", "#"} else "" for level in topic_filter.split("/"))


def filters_for(topic: str, shapes: Iterable[Shape]) -> list[str]:
    """Return, for each shape, the one filter of that shape that matches the topic, if any."""
    levels = [*topic.split("/"), ""]  # "a/#" also matches "a"
    return [
        "/".join([wildcard or level for wildcard, level in zip(shape, levels, strict=False)])
        for shape in shapes
        if len(shape) == len(levels) - 1 or (shape[-1] == "#" and len(shape) <= len(levels))
    ]


def to_amqp(qos: int, values: PropertyValues, retain: bool = False) -> Properties:
    """Convert the QoS, properties and retain flag of a PUBLISH to AMQP. Raises `MQTTError`."""
    if not values and not retain:
        return _DEFAULT_PROPERTIES[qos]
    if "subscription_id" in values:
        raise MQTTError(
            Reason.PROTOCOL_ERROR, "a client's PUBLISH must not have a subscription identifier"
        )
    user = values.get("user", ())
    headers = _headers(user)
    exact: dict[str, Any] = {} if len(headers) == len(user) else {"user": user}
    if "response_topic" in values:
        headers[REPLY] = key_of(values["response_topic"])
        if "." in values["response_topic"]:
            exact["response_topic"] = values["response_topic"]
    if values.get("payload_format"):
        headers[FORMAT] = 1
    if retain:
        headers[RETAIN] = True
    data = values.get("correlation_data")
    correlation = None if data is None else _short_string(data)
    if data is not None and correlation is None:
        headers[CORRELATION] = _header_string(data) or RawLongString(data)  # always a long string
    kind = values.get("content_type")
    if kind is not None and not (kind.isascii() and len(kind) <= MAX_TEXT):
        exact["content_type"], kind = kind, None
    if exact:
        _keep_exact(exact, headers)
    expiry = values.get("message_expiry")
    return Properties(
        content_type=kind,
        correlation_id=correlation,
        delivery_mode=PERSISTENT if qos else TRANSIENT,
        expiration=None if expiry is None else str(min(1000 * expiry, MAX_EXPIRY)),
        headers=headers or None,
    )


def _headers(pairs: Iterable[tuple[str, str]]) -> dict[str, Any]:
    """Convert user properties to headers. A repeated name becomes a list."""
    headers: dict[str, Any] = {}
    for name, value in pairs:
        if len(name.encode()) > MAX_TEXT or name in _ROUTING:
            continue
        if name not in headers:
            headers[name] = value
        elif isinstance(headers[name], list):
            headers[name].append(value)
        else:
            headers[name] = [headers[name], value]
    return headers


def _keep_exact(exact: dict[str, Any], headers: dict[str, Any]) -> None:
    """Store the original properties in the `EXACT` header if conversion altered them."""
    if "user" in exact and exact["user"] == _user_properties(headers):
        del exact["user"]
    if exact:
        headers[EXACT] = mqtt.properties(exact)


def _short_string(value: bytes) -> str | None:
    """Decode bytes as an AMQP short string; `None` if too long, not UTF-8 or containing NUL."""
    if len(value) > MAX_TEXT or 0 in value:
        return None
    try:
        return value.decode()
    except UnicodeDecodeError:
        return None


def to_mqtt(properties: Properties) -> dict[str, Any]:
    """Convert AMQP properties to MQTT 5 properties, except for the message expiry."""
    values: dict[str, Any] = {}
    if properties.content_type is not None and "\0" not in properties.content_type:
        values["content_type"] = properties.content_type
    if properties.correlation_id is not None:
        values["correlation_data"] = properties.correlation_id.encode()
    if properties.headers:
        _add_headers(properties.headers, values)
    return values


def _add_headers(headers: Table, values: dict[str, Any]) -> None:
    reply, correlation = headers.get(REPLY), headers.get(CORRELATION)
    if isinstance(reply, str) and _header_string(reply) is not None:
        values["response_topic"] = topic_of(reply)
    if isinstance(correlation, str):
        correlation = correlation.encode()
    if isinstance(correlation, bytes) and len(correlation) <= MAX_STRING_SIZE:
        values.setdefault("correlation_data", correlation)
    if headers.get(FORMAT) == 1:
        values["payload_format"] = 1
    if user := _user_properties(headers):
        values["user"] = user
    if isinstance(exact := headers.get(EXACT), bytes):
        with suppress(MQTTError):  # an AMQP client can put anything in this header
            _restore(Reader(exact, 0, len(exact)).properties(), values)


def _restore(exact: PropertyValues, values: dict[str, Any]) -> None:
    """Restore the original MQTT properties, except those that an AMQP client has since changed."""
    if "content_type" in exact:
        values.setdefault("content_type", exact["content_type"])
    reply = exact.get("response_topic")
    if reply and topic_of(key_of(reply)) == values.get("response_topic"):
        values["response_topic"] = reply
    if sent := exact.get("user"):
        then, now = Counter(_user_properties(_headers(sent))), Counter(values.get("user", ()))
        if then <= now:
            values["user"] = [*sent, *(now - then).elements()]


def _user_properties(headers: Table) -> list[tuple[str, str]]:
    return [
        (name, text)
        for name, value in headers.items()
        if name not in _HIDDEN and not name.startswith(DEATH_HEADER_PREFIXES) and "\0" not in name
        for each in (value if isinstance(value, list) else (value,))
        if (text := _header_string(each)) is not None
    ]


def _header_string(value: object) -> str | None:
    """Format a header value as an MQTT string, or return `None` if that is not possible."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float):
        return str(value)
    if isinstance(value, datetime):
        return str(int(value.timestamp()))
    if isinstance(value, bytes):
        try:
            value = value.decode()
        except UnicodeDecodeError:
            return None
    if not isinstance(value, str) or "\0" in value or len(value.encode()) > MAX_STRING_SIZE:
        return "" if value is None else None
    return value
