"""Decodes the bodies of requests and replies, including those from other client libraries."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from minibroker.common.content_types import parse_content_type

from ...exceptions import DecodeError
from ...message import ReceivedMessage
from ...serialization import loads, registry
from .models import Model

JSON = "application/json"


def decode(message: ReceivedMessage, model: Model | None = None) -> Any:
    """Decode a body. Unlike `payload`, this also handles `+json`, binary and missing types."""
    if model is None:
        return _deserialize(message)
    if message.content_type or message.errors:
        return model.validate(_deserialize(message))
    return model.validate(_decode_untyped_as(message, model.body_type))


def _deserialize(message: ReceivedMessage) -> Any:
    content_type, encoding = message.content_type, message.content_encoding
    if content_type in registry.type_to_name or message.errors:
        return message.payload
    if not content_type:
        return _decode_untyped(message)
    parsed = parse_content_type(content_type)
    if parsed.is_json and registry._match(content_type) not in registry.type_to_name:
        content_type = JSON
    # A malformed type, such as "text", counts as plain text (RFC 2045, section 5.2).
    is_text = parsed.is_json or parsed.media_type.startswith("text/") or "/" not in content_type
    encoding = parsed.text_encoding(encoding) or ("utf-8" if is_text else "binary")
    return loads(message.body, content_type, encoding, message.accept)


def _decode_untyped(message: ReceivedMessage) -> Any:
    value = message.body
    with suppress(DecodeError):
        value = message.payload
        if isinstance(value, str) and (text := value.lstrip("\ufeff \t\r\n"))[:1] in {"{", "["}:
            value = loads(text, JSON, "utf-8", message.accept)
    return value


def _decode_untyped_as(message: ReceivedMessage, body_type: Any) -> Any:
    """Decode a body without a content type. The expected type replaces the guess."""
    if body_type is bytes:
        return message.body
    try:
        text = message.payload
    except DecodeError:
        return message.body
    if body_type is str:
        return text
    try:
        return loads(message.body, JSON, message.content_encoding, message.accept)
    except DecodeError:
        if text.lstrip()[:1] in ("{", "["):
            raise
        return text  # such as a UUID without quotes
