"""Topics and properties of MQTT in AMQP's terms, and back.

Source: RabbitMQ's `mc_mqtt` and `rabbit_mqtt_util` for what becomes what.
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
from ...wire.lettered import OddText
from ...wire.mqtt import MQTTError, PropertyValues, Reader, Reason
from ...wire.properties import MAX_TEXT, PERSISTENT, Properties

Shape = tuple[str, ...]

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
EXACT = "x-mqtt-properties"
"""The header with those properties that AMQP would change, as MQTT writes them."""
_ROUTING = {"CC", "BCC"}
"""Headers that are routing keys in AMQP."""
_HIDDEN = {REPLY, CORRELATION, RETAIN, FORMAT, CLIENT, TOPIC, DUE, EXACT, *_ROUTING}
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


def shape_of(topic_filter: str) -> Shape:
    """The wildcards of a filter in their places; its other levels are empty."""
    return tuple(level if level in {"+", "#"} else "" for level in topic_filter.split("/"))


def filters_for(topic: str, shapes: Iterable[Shape]) -> list[str]:
    """The filters of these shapes that mean a topic: one of each at most."""
    levels = [*topic.split("/"), ""]  # "a/#" means "a", too
    return [
        "/".join([wildcard or level for wildcard, level in zip(shape, levels, strict=False)])
        for shape in shapes
        if len(shape) == len(levels) - 1 or (shape[-1] == "#" and len(shape) <= len(levels))
    ]


def to_amqp(qos: int, values: PropertyValues, retain: bool = False) -> Properties:
    """AMQP's properties of a message that came with these. Raises MQTTError."""
    if not values and not retain:
        return _USUAL[qos]
    if "subscription_id" in values:
        raise MQTTError(Reason.PROTOCOL_ERROR, "a message with a subscription identifier")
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
    correlation = None if data is None else _short_text(data)
    if data is not None and correlation is None:
        headers[CORRELATION] = _text(data) or OddText(data)  # a long string in any case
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
    """User properties as headers; what comes several times is a list."""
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
    """Add the header that has these properties, unless the others say them all the same."""
    if "user" in exact and exact["user"] == _user_properties(headers):
        del exact["user"]
    if exact:
        headers[EXACT] = mqtt.properties(exact)


def _short_text(value: bytes) -> str | None:
    """Bytes as a short text of AMQP; None if they are too many, or no text."""
    if len(value) > MAX_TEXT or 0 in value:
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
    if user := _user_properties(headers):
        values["user"] = user
    if isinstance(exact := headers.get(EXACT), bytes):
        with suppress(MQTTError):  # a client of AMQP can put anything there
            _restore(Reader(exact, 0, len(exact)).properties(), values)


def _restore(exact: PropertyValues, values: dict[str, Any]) -> None:
    """Put in the properties as they were sent, but for what was changed in AMQP since."""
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
        if name not in _HIDDEN and not name.startswith(DEATH) and "\0" not in name
        for each in (value if isinstance(value, list) else (value,))
        if (text := _text(each)) is not None
    ]


def _text(value: object) -> str | None:
    """A header's value as a text; None for what has none."""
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
    if not isinstance(value, str) or "\0" in value or len(value.encode()) > LONGEST:
        return "" if value is None else None
    return value
