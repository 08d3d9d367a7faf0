"""Converts MQTT topics and properties to and from AMQP 0-9-1.

Source: RabbitMQ's `mc_mqtt` and `rabbit_mqtt_util`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from itertools import islice
from typing import Any

from ...model.arguments import MAX_EXPIRY
from ...model.message import Message
from ...wire import mqtt
from ...wire.fields import Table
from ...wire.mqtt import MAX_PROPERTIES, MQTTError, PropertyValues, Reader, Reason
from ...wire.properties import MAX_TEXT, PERSISTENT, Properties
from ...wire.typed_values import RawLongString

Shape = tuple[str, ...]

TRANSIENT = 1
MAX_STRING_SIZE = 65_535
"""Maximum size of an MQTT string, in bytes."""
MAX_TOPIC_SIZE = MAX_TEXT
"""Maximum size of a topic or topic filter in bytes, because it becomes a routing key."""
MAX_EXPIRY_INTERVAL = (1 << 32) - 1
"""The longest message expiry that MQTT can express, in seconds."""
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
QOS = "x-mqtt-qos"
"""The header that marks a retained QoS 0 message that was made persistent at shutdown."""
EXACT = "x-mqtt-properties"
"""The header that holds, in MQTT encoding, the properties that conversion to AMQP would alter."""
_ROUTING = {"CC", "BCC"}
"""Headers that AMQP treats as additional routing keys."""
_HIDDEN = {REPLY, CORRELATION, RETAIN, FORMAT, CLIENT, TOPIC, DUE, QOS, EXACT, *_ROUTING}
DEATH_HEADER_PREFIXES = ("x-first-death-", "x-last-death-")
"""Name prefixes of the dead-letter headers, which a delayed will acquires."""
_DISALLOWED = re.compile(
    "[\x00-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef"
    + "".join(chr(plane << 16 | last) for plane in range(17) for last in (0xFFFE, 0xFFFF))
    + "]"
)
"""Control characters, surrogates and noncharacters (MQTT 5, 1.5.4)."""
_DEFAULT_PROPERTIES = Properties(delivery_mode=TRANSIENT), Properties(delivery_mode=PERSISTENT)
"""Properties of a message without any, by QoS. Shared, so they are validated and encoded once."""


def key_of(topic: str) -> str:
    """Convert a topic to a routing key, or a topic filter to a binding key."""
    return topic.replace("/", ".").replace("+", "*")


def topic_of(key: str) -> str:
    """Convert a routing key to a topic by replacing dots with slashes. Also normalizes a topic."""
    return key.replace(".", "/")


def filter_of(key: str) -> str:
    """Convert a binding key to a topic filter. Only a whole word `*` becomes `+`."""
    return "/".join(["+" if word == "*" else word for word in key.split(".")])


def is_valid_topic(topic: str, max_size: int = MAX_TOPIC_SIZE) -> bool:
    """Return whether a topic has 1 to `max_size` bytes, and no wildcard or null character."""
    if "+" in topic or "#" in topic or "\0" in topic:
        return False
    return 0 < len(topic.encode(errors="surrogatepass")) <= max_size


def printable(text: str) -> str:
    """Replace the characters for which an MQTT client may disconnect with U+FFFD.

    Such a client would receive the message again after every reconnect (MQTT 5, 5.4.9).
    """
    return text if text.isprintable() else _DISALLOWED.sub("\ufffd", text)


def is_valid_filter(topic_filter: str) -> bool:
    """Return whether a filter has a valid size and valid wildcards (MQTT 5, 4.7.1)."""
    if not 0 < len(topic_filter.encode()) <= MAX_TOPIC_SIZE:
        return False
    levels = topic_filter.split("/")
    return all(
        level == "+" or (level == "#" and position == len(levels)) or not {"+", "#"} & {*level}
        for position, level in enumerate(levels, 1)
    )


def shape_of(topic_filter: str) -> Shape:
    """Return a filter's shape: its levels, with everything but the wildcards blanked out."""
    return tuple([level if level in {"+", "#"} else "" for level in topic_filter.split("/")])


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
        headers[CORRELATION] = _long_string(data)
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


def _long_string(value: bytes) -> str | RawLongString:
    """Convert bytes to a value that AMQP encodes as a long string with the same bytes."""
    try:
        return RawLongString(value) if 0 in value else value.decode()
    except UnicodeDecodeError:
        return RawLongString(value)


def expiry_of(message: Message, now: int) -> int | None:
    """Return the seconds until a retained message or delayed will expires, or `None` for never."""
    due = message.headers.get(DUE)
    if not isinstance(due, int) or isinstance(due, bool):
        return None
    return min(max(-(-(due - now) // 1000), 0), MAX_EXPIRY_INTERVAL)


def to_mqtt(properties: Properties) -> dict[str, Any]:
    """Convert AMQP properties to MQTT 5 properties, except for the message expiry.

    The result is valid in MQTT, whatever the publisher has set: other values are omitted.
    """
    values: dict[str, Any] = {}
    kind, correlation = properties.content_type, properties.correlation_id
    if kind is not None and (kind := _header_string(kind)) is not None:
        values["content_type"] = kind
    if correlation is not None:
        _add_correlation(correlation, values)
    if properties.headers:
        _add_headers(properties.headers, values)
    return values


def _add_correlation(data: object, values: dict[str, Any]) -> None:
    if isinstance(data, str):
        data = data.encode(errors="surrogatepass")
    if isinstance(data, bytes) and len(data) <= MAX_STRING_SIZE:
        values.setdefault("correlation_data", data)


def _add_headers(headers: Table, values: dict[str, Any]) -> None:
    reply, payload_format = headers.get(REPLY), headers.get(FORMAT)
    reply = _mqtt_string(reply) if isinstance(reply, str) else None
    if reply is not None and is_valid_topic(reply, MAX_STRING_SIZE):
        values["response_topic"] = topic_of(reply)
    _add_correlation(headers.get(CORRELATION), values)
    if isinstance(payload_format, int) and payload_format == 1:
        values["payload_format"] = 1
    if user := _user_properties(headers):
        values["user"] = user
    if isinstance(exact := headers.get(EXACT), bytes):
        with suppress(MQTTError):  # an AMQP client can put anything in this header
            _restore(Reader(exact, 0, len(exact)).properties(), values)


def _restore(exact: PropertyValues, values: dict[str, Any]) -> None:
    """Restore the original MQTT properties, except those that an AMQP client has since changed."""
    if "content_type" in exact and (kind := _header_string(exact["content_type"])) is not None:
        values.setdefault("content_type", kind)
    reply = exact.get("response_topic")
    if reply and "+" not in reply and topic_of(key_of(reply)) == values.get("response_topic"):
        values["response_topic"] = reply
    if sent := exact.get("user"):
        then = Counter(_user_properties(_headers(sent)))
        now: Counter[tuple[str, str]] = Counter(values.get("user", ()))
        if then <= now:
            values["user"] = _string_pairs([*sent, *(now - then).elements()])


def _user_properties(headers: Table) -> list[tuple[str, str]]:
    return _string_pairs(_visible_headers(headers))


def _visible_headers(headers: Mapping[Any, object]) -> Iterator[tuple[str, object]]:
    """Yield the headers that subscribers receive, with one pair for each item of a list."""
    for name, value in headers.items():
        if isinstance(name, str) and not (
            name in _HIDDEN or name.startswith(DEATH_HEADER_PREFIXES)
        ):
            for each in value if isinstance(value, list) else (value,):
                yield name, each


def _string_pairs(pairs: Iterable[tuple[str, object]]) -> list[tuple[str, str]]:
    """Convert the first `MAX_PROPERTIES` pairs to user properties, omitting invalid ones."""
    return [
        (key, text)
        for name, value in islice(pairs, MAX_PROPERTIES)
        if (key := _mqtt_string(name)) is not None and (text := _header_string(value)) is not None
    ]


def _header_string(value: object) -> str | None:
    """Format a header value as an MQTT string, or return `None` if that is not possible."""
    if isinstance(value, str):
        return _mqtt_string(value)
    if isinstance(value, bool):
        return str(value).lower()
    with suppress(ValueError, OverflowError, OSError):  # not UTF-8, or out of range
        if isinstance(value, int | float):
            return str(value)
        if isinstance(value, datetime):
            return str(int(value.timestamp()))
        if isinstance(value, bytes):
            return _mqtt_string(value.decode())
    return "" if value is None else None


def _mqtt_string(text: str) -> str | None:
    """Return `printable(text)`, or `None` if the text has a null character or is too long."""
    if len(text) > MAX_STRING_SIZE or "\0" in text:
        return None
    text = printable(text)
    return text if text.isascii() or len(text.encode()) <= MAX_STRING_SIZE else None
