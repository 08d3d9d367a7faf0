"""Converts AMQP properties and routing keys to MQTT 5, and back.

Values that have no MQTT field are sent as user properties: headers under their own names, and AMQP
properties under the names in `USER_PROPERTY_NAMES`. Source: MQTT 5 section 3.3.2.3 (PUBLISH
properties).

Routing keys and topics are converted by swapping dots and slashes, which works in both directions:
the topic `a/b.c/d` is the routing key `a.b/c.d`. Source: MQTT 5 sections 1.5.4 (strings) and 4.7
(topic names and topic filters).
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any

from minibroker.common.unix_time import utc_datetime
from minibroker.model.arguments import MAX_EXPIRY
from minibroker.wire.properties import HOPS_HEADER, Properties

from ..locations import SWAP_SEPARATORS
from ..transforms import MQTT_ID_PROPERTY

USER_PROPERTY_NAMES = {
    "content_encoding": "amqp-content-encoding", "delivery_mode": "amqp-delivery-mode",
    "priority": "amqp-priority", "message_id": MQTT_ID_PROPERTY, "timestamp": "amqp-timestamp",
    "type": "amqp-type", "app_id": "amqp-app-id",
}  # fmt: skip
"""The user property name for each AMQP property that has no MQTT field."""
_PROPERTY = {called: name for name, called in USER_PROPERTY_NAMES.items()}
RETAINED = "x-mqtt-retain"
"""The header that corresponds to MQTT's retain flag, in both directions."""
CORRELATION = "x-mqtt-correlation-data"
"""The header that carries correlation data as bytes, if the data is not valid UTF-8."""
MAX_STRING_SIZE = 65535
"""The maximum size of an MQTT string, in bytes of UTF-8."""
SAFE_STRING_LENGTH = MAX_STRING_SIZE // 4
"""A string with at most this many characters always fits in `MAX_STRING_SIZE` bytes."""
FOREVER = 2**32 - 1
"""The expiry interval that means "never expires" in MQTT 5."""
_NUMBERS = {"delivery_mode", "priority", "timestamp"}
MAX_DIGITS = 20
"""The length of the longest number that a property can hold."""
TRANSIENT, PERSISTENT = 1, 2
SHARED = "$share/"
_UNSAFE = re.compile(
    "[\x01-\x1f\x7f-\x9f\ufdd0-\ufdef"
    + "".join(chr(plane << 16 | last) for plane in range(17) for last in (0xFFFE, 0xFFFF))
    + "]"
)
"""Matches control characters and Unicode noncharacters, for which a server may disconnect."""


def is_retained(values: Properties) -> bool:
    """Return whether a message's headers request MQTT's retain flag."""
    return (values.headers or {}).get(RETAINED) in (True, "true")


def to_mqtt(values: Properties, prefix: str = "") -> dict[str, Any]:
    """Convert AMQP properties to PUBLISH properties, named as in `minibroker.wire.mqtt`.

    Raises:
        ValueError: A value cannot be represented in MQTT.
        TypeError: A header has an unsupported type.
    """
    properties: dict[str, Any] = {}
    if values.content_type is not None:
        if not is_safe(values.content_type):
            raise ValueError(
                f"content type {values.content_type!r} contains a character that MQTT does not "
                "allow"
            )
        properties["content_type"] = _checked_string(values.content_type)
    if values.reply_to:
        properties["response_topic"] = topic_of(values.reply_to, prefix)
    if values.correlation_id is not None:
        properties["correlation_data"] = _checked_string(values.correlation_id).encode()
    if values.expiration is not None:
        properties["message_expiry"] = _expiry_interval(values.expiration)
    users = _as_user_properties(values)
    for name, value in (values.headers or {}).items():
        if name == CORRELATION and isinstance(value, bytes):
            properties["correlation_data"] = _checked_correlation(value)
        elif name != RETAINED:
            users += [(_escaped(name), _escaped(text)) for text in _header_strings(value)]
    if users:
        properties["user"] = users
    return properties


def _expiry_interval(expiration: str) -> int:
    """Convert an `expiration` to seconds, rounding up. Raises `ValueError` if it is invalid."""
    milliseconds = int(expiration)
    if milliseconds < 0:
        raise ValueError(f"expiration {expiration!r}: an MQTT message expiry cannot be negative")
    return min(-(-milliseconds // 1000), FOREVER)


def _as_user_properties(values: Properties) -> list[tuple[str, str]]:
    """Return the AMQP properties that have no MQTT field, as user properties."""
    users = []
    for name, user_name in USER_PROPERTY_NAMES.items():
        value = getattr(values, name)
        if isinstance(value, datetime):
            value = int(value.timestamp())
        if value is not None:
            users.append((user_name, _escaped(str(value))))
    return users


def to_amqp(
    properties: Mapping[str, Any], is_confirmed: bool, retain: bool, prefix: str = ""
) -> Properties:
    """Convert PUBLISH properties to AMQP properties.

    `is_confirmed` is true for a QoS 1 message, which is persistent by default.
    """
    values: dict[str, Any] = {"delivery_mode": PERSISTENT if is_confirmed else TRANSIENT}
    headers: dict[str, Any] = {}
    for written, as_written in properties.get("user", ()):
        name, text = _unescaped(written), _unescaped(as_written)
        value = _property(name, text)
        if value is not None:
            values[_PROPERTY[name]] = value
        elif name not in headers:
            headers[name] = [text] if name == HOPS_HEADER else text
        elif isinstance(headers[name], list):
            headers[name].append(text)
        else:
            headers[name] = [headers[name], text]
    values["content_type"] = properties.get("content_type")
    topic = properties.get("response_topic")
    values["reply_to"] = None if topic is None else key_of(topic, prefix)
    seconds = properties.get("message_expiry")
    values["expiration"] = None if seconds is None else str(min(1000 * seconds, MAX_EXPIRY))
    correlation = properties.get("correlation_data")
    if correlation is not None:
        try:
            values["correlation_id"] = bytes(correlation).decode()
        except UnicodeDecodeError:
            headers[CORRELATION] = bytes(correlation)
    if retain:
        headers[RETAINED] = True
    return Properties(**values, headers=headers or None)


def _property(name: str, text: str) -> Any:
    """Parse a user property as an AMQP property. Return `None` if it should stay a header."""
    if name not in _PROPERTY:
        return None
    if _PROPERTY[name] not in _NUMBERS:
        return text
    if not (text.isascii() and text.isdecimal()) or len(text) > MAX_DIGITS:
        return None
    number = int(text)
    if _PROPERTY[name] != "timestamp":
        return number if number < 256 else None
    try:
        return utc_datetime(number)
    except OverflowError, ValueError:
        return None


def _header_strings(value: object) -> list[str]:
    """Convert a header value to strings: one per item for a flat list, and otherwise just one."""
    if not isinstance(value, (list, tuple)) or not value:
        return [_header_string(value)]
    if any(isinstance(each, (list, tuple, Mapping)) for each in value):
        return [_header_string(value)]
    return [_header_string(each) for each in value]


def _header_string(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (int, float, Decimal)):
        return str(value)
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, (bytes, bytearray)):
        return base64.b64encode(value).decode()
    if isinstance(value, (Mapping, list, tuple)):
        return json.dumps(value, default=_header_string)
    raise TypeError(f"header value {value!r} cannot be converted to MQTT")


def _escaped(text: str) -> str:
    """Make a string safe for use in a user property.

    A string for which a server may disconnect, such as one with line breaks, is encoded as JSON.
    """
    if text.isprintable() and len(text) <= SAFE_STRING_LENGTH and text[:1] != '"':
        return text  # fast path for the common case
    _checked_string(text)
    return text if is_safe(text) and not _is_json(text) else _checked_string(json.dumps(text))


def _unescaped(text: str) -> str:
    """Decode a string that `_escaped` encoded as JSON. Return any other string unchanged."""
    return str(json.loads(text)) if _is_json(text) else text


def _is_json(text: str) -> bool:
    """Return whether a string is the JSON encoding that `_escaped` produces for another string."""
    if text[:1] != '"' or "\\" not in text:
        return False
    try:
        decoded = json.loads(text)
        decoded.encode()  # JSON can express lone surrogates, which no protocol can carry
    except ValueError:
        return False
    return not is_safe(decoded) or _is_json(decoded)


def _checked_string(text: str) -> str:
    if "\0" in text:
        raise ValueError(f"{text!r}: an MQTT string cannot contain a null character")
    if len(text.encode()) > MAX_STRING_SIZE:
        raise ValueError(f"{text[:40]!r}…: an MQTT string is limited to {MAX_STRING_SIZE} bytes")
    return text


def _checked_correlation(data: bytes) -> bytes:
    if len(data) > MAX_STRING_SIZE:
        raise ValueError(f"MQTT correlation data is limited to {MAX_STRING_SIZE} bytes")
    return data


def is_safe(text: str) -> bool:
    """Return whether a string contains only characters that all MQTT servers accept."""
    return text.isprintable() or _UNSAFE.search(text) is None


def topic_of(key: str, prefix: str = "") -> str:
    """Convert a routing key to a topic under `prefix`. Raises `ValueError` if it is invalid."""
    topic = key.translate(SWAP_SEPARATORS)
    if prefix:
        topic = f"{prefix}/{topic}" if topic else prefix
    _check_topic(topic, f"routing key {key!r}")
    for sign in "+#":
        if sign in topic:
            raise ValueError(f"routing key {key!r}: an MQTT topic cannot contain {sign!r}")
    return topic


def key_of(topic: str, prefix: str = "") -> str:
    """Convert a topic to a routing key, removing `prefix` if the topic is under it."""
    if prefix and topic == prefix:
        return ""
    return topic.removeprefix(f"{prefix}/" if prefix else "").translate(SWAP_SEPARATORS)


def filter_of(queue: str, prefix: str = "") -> str:
    """Return the topic filter for a link's `queue` setting, under `prefix`.

    Shared subscriptions (`$share/…`) are rejected, because the messages that a group member holds
    when it dies are stranded in its session or lost.

    Raises:
        ValueError: The filter is invalid or is a shared subscription.
    """
    if queue.startswith(SHARED):
        raise ValueError(
            f"topic filter {queue!r}: shared subscriptions are not supported, because they can "
            "lose messages"
        )
    topic_filter = f"{prefix}/{queue}" if prefix else queue
    _check_topic(topic_filter, f"topic filter {queue!r}")
    levels = topic_filter.split("/")
    for number, level in enumerate(levels, 1):
        if level == "#" and number < len(levels):
            raise ValueError(f"topic filter {queue!r}: '#' must be the last level")
        if level not in {"+", "#"} and ("+" in level or "#" in level):
            raise ValueError(
                f"topic filter {queue!r}: invalid level {level!r}; '+' and '#' must fill a whole "
                "level"
            )
    return topic_filter


def topic_matcher(topic_filter: str) -> Callable[[str], object]:
    """Return a predicate for whether a server may deliver a topic for `topic_filter`.

    It allows for dialects, because the other messages are deleted. RabbitMQ reads `.` as `/` and
    `*` as `+`, and EMQX removes a first level such as `$queue`.
    """
    levels = []
    for separator, level in re.findall("([./])([^./]*)", f"/{topic_filter}"):
        start = "[./]" if separator == "." else "/"
        text = "[^/]*" if level in {"+", "*"} else re.escape(level)
        levels.append(f"({start}.*)?" if level == "#" else start + text)
    if topic_filter.startswith("$"):
        levels[0] = f"({levels[0]})?"
    pattern = re.compile("".join(levels), re.DOTALL)
    return lambda topic: pattern.fullmatch(f"/{topic}")


def _check_topic(topic: str, subject: str) -> None:
    if not topic:
        raise ValueError(f"{subject}: an MQTT topic cannot be empty")
    if "\0" in topic:
        raise ValueError(f"{subject}: an MQTT topic cannot contain a null character")
    if not is_safe(topic):
        raise ValueError(f"{subject}: an MQTT topic cannot contain a control character")
    if len(topic.encode()) > MAX_STRING_SIZE:
        raise ValueError(f"{subject[:80]}…: an MQTT topic is limited to {MAX_STRING_SIZE} bytes")
