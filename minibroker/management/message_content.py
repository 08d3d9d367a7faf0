"""The decoded content of a message, as the web UI and the command line show it."""

from __future__ import annotations

from ..common.safe_text import printable
from ..wire.as_json import bytes_to_json, table_to_json
from ..wire.properties import Properties
from .body_codec import MAX_DECODED, body_type, check_json, decode, is_editable
from .tasks import shortened
from .to_json import Row, as_json

MAX_PREVIEW = 200
"""The length of a preview, in characters."""
PREVIEW_BYTES = 2048
"""The number of bytes that are decoded for the preview of a text."""
PREVIEW_VALUE_BYTES = 1 << 16
"""The size of the largest MessagePack or AMQP 1.0 value that is parsed for a preview."""
PLACEHOLDERS = {"image": "(image)", "pickle": "(pickle)", "empty": ""}


def preview(properties: Properties, body: bytes) -> str:
    """Return the start of the decoded body as one printable line. Binary data is escaped."""
    kind = body_type(properties)
    is_value = kind.format == "msgpack" or kind.is_amqp_value
    found = decode(kind, body, PREVIEW_VALUE_BYTES if is_value else PREVIEW_BYTES)
    if found.format in PLACEHOLDERS:
        return PLACEHOLDERS[found.format]
    if found.text is None:
        text = found.data[:MAX_PREVIEW].decode(errors="backslashreplace")
        return shortened(printable(text), MAX_PREVIEW)
    text = found.text[:PREVIEW_BYTES]
    if kind.format == "json" or text.startswith(("{", "[")):
        text = unescaped(text)
    return shortened(printable(" ".join(text.split())[: MAX_PREVIEW + 1]), MAX_PREVIEW)


def unescaped(text: str) -> str:
    """Replace JSON's Unicode escapes, which Python writes by default, with their characters."""
    if "\\u" not in text:
        return text
    text = text.encode("raw_unicode_escape").decode("raw_unicode_escape", "replace")
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def content_of(
    properties: Properties, body: bytes, max_bytes: int = MAX_DECODED, size: int | None = None
) -> Row:
    """Return up to `max_bytes` of the decoded body, with its format and any decoding error.

    `size` is the size of the whole body, if `body` is only its start. The text of the formats
    "json" and "msgpack" is always complete and valid JSON.
    """
    kind = body_type(properties)
    found = decode(kind, body, max_bytes, size)
    check_json(found, kind)
    return {
        "format": found.format,
        "text": found.text,
        "base64": bytes_to_json(found.data) if found.format in {"image", "binary"} else None,
        "compression": found.compression,
        "size": found.size,
        "truncated": found.truncated,
        "editable": is_editable(found, kind),
        "error": found.error,
    }


def typed_headers(properties: Properties) -> object:
    """Return the headers as the lossless JSON of `wire.as_json`."""
    headers = properties.headers or {}
    try:
        return table_to_json(headers)
    except TypeError, ValueError, AttributeError:  # an in-process consumer has set such a value
        return as_json(headers)
