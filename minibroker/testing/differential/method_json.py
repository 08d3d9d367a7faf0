"""Lookup of AMQP methods by name, and their conversion to JSON for comparison.

Only two details are normalized away: the time in `x-death`, and the order of headers, which
RabbitMQ sorts since 3.13.
"""

from __future__ import annotations

from hashlib import sha256

from ...wire.amqp import decode_properties, spec
from ...wire.as_json import Json, properties_to_json

MAX_BODY_BYTES = 100
"""The number of body bytes to record. A longer body is identified by its length and hash."""

_NAMES = {record: spec.method_name(*ids) for ids, record in spec.BY_ID.items()}
_RECORDS = {name: record for record, name in _NAMES.items()}


def method_name_of(method: spec.MethodRecord) -> str:
    """Return the name of a method, such as "queue.declare-ok"."""
    return _NAMES[type(method)]


def method_by_name(name: str) -> type[spec.MethodRecord]:
    """Return the method class with this name, or raise `ValueError`."""
    try:
        return _RECORDS[name]
    except KeyError:
        raise ValueError(f"unknown AMQP method {name!r}") from None


def reply_name(name: str) -> str | None:
    """Return the name of a method's reply, or `None` if it has no reply."""
    return f"{name}-ok" if f"{name}-ok" in _RECORDS else None


def as_event(
    method: spec.MethodRecord, properties: bytes | None = None, body: bytes | None = None
) -> Json:
    """Convert a method, with its content if it has any, to a JSON event."""
    event: Json = {"method": method_name_of(method)}
    event.update(zip(getattr(method, "_fields", ()), method, strict=True))
    if isinstance(method, spec.ChannelClose | spec.ConnectionClose):
        ids = event.pop("class_id"), event.pop("method_id")
        event["failed"] = spec.method_name(*ids)
    if properties:
        event["properties"] = _readable(properties)
        event["body"] = _shortened(body or b"")
    return event


def _readable(encoded: bytes) -> Json:
    """Decode properties to JSON, with the headers as a list sorted by name."""
    properties = properties_to_json(decode_properties(encoded)[0])
    headers = properties.get("headers", {})
    for death in headers.get("x-death") or ():  # an application may have set it to null
        if isinstance(death, dict) and "time" in death:
            death["time"] = "<time>"
    if headers:
        properties["headers"] = [[name, headers[name]] for name in sorted(headers)]
    return properties


def _shortened(body: bytes) -> str:
    text = body[:MAX_BODY_BYTES].decode("utf-8", "surrogateescape")
    if len(body) <= MAX_BODY_BYTES:
        return text
    return f"{text}... ({len(body)} bytes, sha256 {sha256(body).hexdigest()[:16]})"
