"""Topics and properties of MQTT in AMQP's terms, and back.

Source: RabbitMQ's `mc_mqtt` and `rabbit_mqtt_util` for what becomes what.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from ...model.arguments import MAX_EXPIRY
from ...wire.fields import Table
from ...wire.mqtt import PropertyValues
from ...wire.properties import MAX_TEXT, PERSISTENT, Properties

TRANSIENT = 1
LONGEST = 65_535
"""Bytes of a text of MQTT."""
REPLY, CORRELATION = "x-reply-to-topic", "x-correlation-id"
"""Headers for what AMQP's properties cannot say, as RabbitMQ calls them."""
RETAIN, FORMAT = "x-mqtt-retain", "x-mqtt-payload-format"
"""Headers of our own: that a message was published to be retained, and that its body is text."""
CLIENT = "x-opt-mqtt-client-id"
"""Who published it: only where its publisher does not want to get it itself."""
TOPIC, DUE = "x-mqtt-topic", "x-mqtt-due"
"""Headers of a message that is kept: its topic, and when it expires (milliseconds of the epoch)."""
_HIDDEN = {REPLY, CORRELATION, RETAIN, FORMAT, CLIENT, TOPIC, DUE}
DEATH = ("x-first-death-", "x-last-death-")
"""What headers begin with that say where a message was dead-lettered, as a delayed will is."""
_TO_KEY = str.maketrans("/+", ".*")
_USUAL = Properties(delivery_mode=TRANSIENT), Properties(delivery_mode=PERSISTENT)
"""Those of nearly every message, by its QoS: shared, so that they are checked and encoded once."""


@lru_cache(1000)
def key_of(topic: str) -> str:
    """The routing key of a topic, or the binding key of a filter."""
    return topic.translate(_TO_KEY)


def topic_of(key: str) -> str:
    """The topic of a routing key; or a topic as it comes back from AMQP, with slashes for dots."""
    return key.replace(".", "/")


def filter_of(key: str) -> str:
    """The filter of a binding key, in which only a whole word `*` is a wildcard."""
    return "/".join("+" if word == "*" else word for word in key.split("."))


def is_valid_filter(topic_filter: str) -> bool:
    """Whether `+` and `#` are whole levels, and `#` the last one (MQTT 5, 4.7.1)."""
    levels = topic_filter.split("/")
    return bool(topic_filter) and all(
        level == "+" or (level == "#" and place == len(levels)) or not {"+", "#"} & {*level}
        for place, level in enumerate(levels, 1)
    )


def matches(topic_filter: str, topic: str) -> bool:
    """Whether a topic is one of those that a filter means."""
    levels, wanted = topic.split("/"), topic_filter.split("/")
    if wanted[-1] == "#":
        wanted.pop()
        levels = levels[: len(wanted)]
    return len(levels) == len(wanted) and all(
        each in {"+", level} for each, level in zip(wanted, levels, strict=True)
    )


def to_amqp(qos: int, values: PropertyValues, retain: bool = False) -> Properties:
    """AMQP's properties of a message that came with these."""
    if not values and not retain:
        return _USUAL[qos]
    headers = _headers(values.get("user", ()))
    if "response_topic" in values:
        headers[REPLY] = key_of(values["response_topic"])
    if values.get("payload_format"):
        headers[FORMAT] = 1
    if retain:
        headers[RETAIN] = True
    correlation: str | None = None
    if "correlation_data" in values:
        correlation = _short_text(values["correlation_data"])
        if correlation is None:
            headers[CORRELATION] = values["correlation_data"]
    kind = values.get("content_type")
    expiry = values.get("message_expiry")
    return Properties(
        content_type=_short_text(kind.encode()) if kind is not None and kind.isascii() else None,
        correlation_id=correlation,
        delivery_mode=PERSISTENT if qos else TRANSIENT,
        expiration=None if expiry is None else str(min(1000 * expiry, MAX_EXPIRY)),
        headers=headers or None,
    )


def _headers(pairs: Iterable[tuple[str, str]]) -> dict[str, Any]:
    """User properties as headers; what comes several times is a list."""
    headers: dict[str, Any] = {}
    for name, value in pairs:
        if len(name.encode()) > MAX_TEXT:
            continue
        if name not in headers:
            headers[name] = value
        elif isinstance(headers[name], list):
            headers[name].append(value)
        else:
            headers[name] = [headers[name], value]
    return headers


def _short_text(value: bytes) -> str | None:
    """Bytes as a short text of AMQP; None if they are too many, or not UTF-8."""
    if len(value) > MAX_TEXT:
        return None
    try:
        return value.decode()
    except UnicodeDecodeError:
        return None


def to_mqtt(properties: Properties) -> dict[str, Any]:
    """What MQTT 5 can say of a message's properties, but for its expiry."""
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
    if isinstance(reply, str) and _text(reply) is not None:
        values["response_topic"] = topic_of(reply)
    if isinstance(correlation, str):
        correlation = correlation.encode()
    if isinstance(correlation, bytes) and len(correlation) <= LONGEST:
        values.setdefault("correlation_data", correlation)
    if headers.get(FORMAT) == 1:
        values["payload_format"] = 1
    user = [
        (name, text)
        for name, value in headers.items()
        if name not in _HIDDEN and not name.startswith(DEATH) and "\0" not in name
        for each in (value if isinstance(value, list) else (value,))
        if (text := _text(each)) is not None
    ]
    if user:
        values["user"] = user


def _text(value: object) -> str | None:
    """A header's value as a text; None for what has none."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float):
        return str(value)
    if isinstance(value, bytes):
        try:
            value = value.decode()
        except UnicodeDecodeError:
            return None
    if not isinstance(value, str) or "\0" in value or len(value.encode()) > LONGEST:
        return None
    return value
