"""The Service Bus message format, based on AMQP 1.0 message sections.

Content type, content encoding, correlation ID, message ID and reply-to use the native AMQP 1.0
properties, and the type is sent as the subject. A header becomes an application property if it
survives the round trip: strings, booleans, 32-bit integers and floats. All other headers (tables,
arrays, bytes, timestamps and so on) share one JSON object in the application property
`x-minibroker-headers`. Each remaining AMQP 0-9-1 field (exchange, routing key, priority and so on)
is an application property with the prefix `x-minibroker-`. Source: OASIS AMQP 1.0 part 3;
azure-servicebus 7.15.

Duplicate detection compares only the native message ID. A message that re-enters a queue may
therefore be sent with a random one, and its own ID is then in `x-minibroker-message_id`.

Kombu sends its envelope as the body and sets no native properties. Source: observed behaviour of
kombu 5.7, `kombu.transport.azureservicebus`.
"""

from __future__ import annotations

import hashlib
import json
import re
import string
import time
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from minibroker.common.unix_time import EPOCH

from ...remote.driver import Leased, Outgoing
from ...remote.fields import (
    PARSE_ERRORS,
    foreign,
    message_from_fields,
    outgoing_to_fields,
    parse_uint,
    readable_properties,
)
from ...serialization import typed_json
from ..kombu.envelope import decode_envelope, encode_envelope

PROPERTY_PREFIX = "x-minibroker-"
"""The name prefix of this client's application properties."""
NATIVE_PROPERTIES = ("content_type", "content_encoding", "correlation_id", "message_id", "reply_to")
"""The properties that have the same name in AMQP 1.0."""
MAX_PROPERTY_LENGTH = 128
"""The service's length limit for a native property. Longer values become application properties."""
MAX_TTL_MS = 0xFFFF_FFFE
"""The longest TTL in milliseconds. The header has 32 bits, and its maximum means "or longer"."""
NEVER = 253_402_243_199_000
"""An absolute expiry time from this one on (the last day of the year 9999) means no expiry."""
DEFAULT_PRIORITY = 4
"""The priority that AMQP 1.0 assumes if none is set."""
DEFERRED = 1
"""The state of a deferred message."""
SCHEDULED = b"x-opt-scheduled-enqueue-time"
ENQUEUED = b"x-opt-enqueued-time"
VALID_QUEUE_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._/-]{0,258}[A-Za-z0-9])?", re.ASCII)
KOMBU_NAME_TRANSLATION = str.maketrans(
    {each: "_" for each in string.punctuation if each not in "-_."}
)
"""Kombu's replacements for characters that are invalid in a Service Bus name."""


def queue_name(name: str, prefix: str) -> str:
    """Return the Service Bus name for a queue.

    A valid name has at most 260 letters, digits and `._-/`, and starts and ends with a letter or
    digit. An invalid name is sanitized and gets part of its SHA-256 appended, to keep it unique.
    The service treats names as case-insensitive.
    """
    full = prefix + name
    if VALID_QUEUE_NAME.fullmatch(full) and "//" not in full:
        return full
    digest = hashlib.sha256(full.encode("utf-8", "surrogatepass")).hexdigest()[:16]
    readable = re.sub(r"[^A-Za-z0-9-]", "-", full).strip("-").lower()
    return f"{readable[:200]}-{digest}" if readable else f"q-{digest}"


def encode_message(
    outgoing: Outgoing, message_class: Any, now: int, native_ttl: bool, count: int = 0
) -> Any:
    """Encode a message as an instance of `message_class` (`ServiceBusMessage`).

    With `native_ttl`, the service expires the message. `count` is the number of earlier deliveries
    of a message that is being resent.
    """
    fields = outgoing_to_fields(outgoing)
    fields.pop("headers", None)
    fitting = [
        name for name in NATIVE_PROPERTIES if 0 < len(fields.get(name, "")) <= MAX_PROPERTY_LENGTH
    ]
    native = {name: fields.pop(name) for name in fitting}
    subject = fields.pop("type", None)
    properties = _encode_headers(outgoing.message.headers)
    properties |= {PROPERTY_PREFIX + name: value for name, value in fields.items()}
    if count:
        properties[f"{PROPERTY_PREFIX}count"] = str(count)
    encoding = native.pop("content_encoding", None)
    made = message_class(
        outgoing.message.body, application_properties=properties, subject=subject, **native
    )
    raw = made.raw_amqp_message
    raw.header.durable = True
    raw.header.priority = outgoing.message.properties.priority
    raw.properties.content_encoding = encoding
    # the library generates one if none is given
    raw.properties.message_id = native.get("message_id")
    if native_ttl and outgoing.expires is not None and outgoing.expires - now <= MAX_TTL_MS:
        # Not the `time_to_live` argument, which only supports whole seconds. The service starts a
        # scheduled message's TTL when it is due, so it keeps the message longer than the leasing
        # client allows.
        raw.header.time_to_live = max(outgoing.expires - now, 1)
    if outgoing.delay:
        due = EPOCH + timedelta(milliseconds=now + outgoing.delay)
        raw.annotations = {SCHEDULED.decode(): due}
    return made


def replace_native_id(encoded: Any, native_id: str) -> None:
    """Give a `ServiceBusMessage` another native ID, and keep its own as an application property."""
    raw = encoded.raw_amqp_message
    raw.application_properties[f"{PROPERTY_PREFIX}message_id"] = raw.properties.message_id
    raw.properties.message_id = native_id


def _encode_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Encode headers as application properties."""
    properties: dict[str, Any] = {}
    others: dict[str, Any] = {}
    for name, value in headers.items():
        if name and not name.startswith(PROPERTY_PREFIX) and _is_plain(value):
            properties[name] = value
        else:
            others[name] = value
    if others:
        properties[f"{PROPERTY_PREFIX}headers"] = typed_json.encode(others)
    return properties


def _is_plain(value: Any) -> bool:
    """Return whether a header value keeps its type as an application property."""
    if type(value) is int:
        return -(1 << 31) <= value < 1 << 31
    return type(value) in {bool, str, float}


def decode_message(received: Any, queue: str, token: Any = None) -> Leased:
    """Decode a `ServiceBusReceivedMessage`, which may come from another program."""
    raw = received.raw_amqp_message
    given = {_text(name): value for name, value in (raw.application_properties or {}).items()}
    fields = {name[len(PROPERTY_PREFIX) :]: _text(given.pop(name)) for name in list(given)
              if name.startswith(PROPERTY_PREFIX)}  # fmt: skip
    headers = {name: _to_field_value(value) for name, value in given.items()}
    headers |= _decode_headers(fields.pop("headers", None))
    count = (raw.header.delivery_count or 0) if raw.header else 0
    count += parse_uint(fields.pop("count", None)) or 0
    expires = parse_uint(fields.pop("expires", None)) or _expiry_time(raw)
    _read_native(raw, fields)
    message = message_from_fields({"routing_key": queue, **fields}, _decode_body(raw), queue)
    if headers:
        message.properties = message.properties.replace(headers=headers)
    if "routing_key" not in fields:
        message.properties = readable_properties(message.properties, message.body)
    return Leased(queue, token, message, count, expires)


def _read_native(raw: Any, fields: dict[str, str]) -> None:
    """Copy the native AMQP 1.0 properties into `fields`, whose own values take precedence."""
    is_foreign = "routing_key" not in fields
    given = raw.properties
    if given is not None:
        for name in NATIVE_PROPERTIES:
            value = getattr(given, name)
            if value is not None:
                fields.setdefault(name, _text(value))
        if given.subject is not None:
            fields["type"] = _text(given.subject)
        if is_foreign and given.user_id is not None:
            fields["user_id"] = _text(given.user_id)
        if is_foreign and given.creation_time is not None:
            fields["timestamp"] = str(int(given.creation_time) // 1000)
    if is_foreign and raw.header and raw.header.priority not in {None, DEFAULT_PRIORITY}:
        fields["priority"] = str(raw.header.priority)


def is_active(peeked: Any) -> bool:
    """Return whether a peeked message is neither scheduled nor deferred."""
    if peeked.state == DEFERRED:  # the due time shows whether it is still scheduled
        return False
    due = (peeked.raw_amqp_message.annotations or {}).get(SCHEDULED)
    return due is None or int(due) <= time.time() * 1000


def _decode_headers(text: str | None) -> dict[str, Any]:
    if text is None:
        return {}
    try:
        found = typed_json.decode(text)
    except PARSE_ERRORS:
        found = None
    return found if isinstance(found, dict) else {f"{PROPERTY_PREFIX}headers": text}


def _expiry_time(raw: Any) -> int | None:
    """Return the expiry time of a message with a native TTL, or else `None`.

    A TTL is the difference between the absolute expiry time and the creation time, if the message
    has them (Azure/azure-sdk-for-net#40916). The header cannot hold more than 49.7 days.
    """
    enqueued = (raw.annotations or {}).get(ENQUEUED)
    absolute = raw.properties and raw.properties.absolute_expiry_time
    if enqueued is None or (absolute or 0) >= NEVER:
        return None
    if absolute:
        return int(enqueued + absolute - (raw.properties.creation_time or enqueued))
    life = raw.header and raw.header.time_to_live
    return int(enqueued + life) if life and life <= MAX_TTL_MS else None


def _decode_body(raw: Any) -> bytes:
    """Return a body of any AMQP 1.0 type as bytes. Structured values are encoded as JSON."""
    kind = raw.body_type.value
    if kind == "data":
        return b"".join(raw.body)
    value = raw.body if kind == "value" else list(raw.body)
    if value is None:
        return b""
    if isinstance(value, str):
        return value.encode()
    return bytes(value) if isinstance(value, bytes) else json.dumps(_to_field_value(value)).encode()


def _to_field_value(value: Any) -> Any:
    """Convert an AMQP 1.0 value to an AMQP 0-9-1 field table value."""
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return value
    if isinstance(value, dict):
        return {_text(name): _to_field_value(each) for name, each in value.items()}
    if isinstance(value, (list, tuple)):
        return [_to_field_value(each) for each in value]
    return value if value is None or isinstance(value, (bool, int, float, str)) else str(value)


def _text(value: Any) -> str:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)


def kombu_queue_name(name: str, prefix: str) -> str:
    """Return the name that Kombu uses for a queue. `prefix` is its `queue_name_prefix` option."""
    return (prefix + name).translate(KOMBU_NAME_TRANSLATION)


def wrap_in_envelope(outgoing: Outgoing) -> Outgoing:
    """Return a copy of `outgoing` whose body is the message's Kombu envelope."""
    body = encode_envelope(outgoing.message, outgoing.expires).encode()
    return outgoing._replace(message=foreign(body, outgoing.queue, "application/json"))


def unwrap_envelope(found: Leased) -> Leased:
    """Return the message inside a lease's Kombu envelope, or the lease itself if it has none."""
    envelope = decode_envelope(found.message.body, found.queue, found.token, found.deliveries)
    if envelope is None:
        return found
    return envelope if found.expires is None else envelope._replace(expires=found.expires)
