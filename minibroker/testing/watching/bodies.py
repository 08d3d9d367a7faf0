"""Decompresses and decodes message bodies, so that assertions can compare them."""

from __future__ import annotations

import re

from ...management.body_codec import body_type
from ...wire.properties import Properties

UNSAFE_CONTENT_TYPES = {"application/x-python-serialize"}
"""Content types that are never decoded, because decoding would run code chosen by the sender."""
GZIP_STARTS = (b"\x1f\x8b", b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda")
"""The first bytes of the gzip and zlib formats."""


def decompressed(body: bytes, properties: Properties, guess: bool = False) -> bytes:
    """Decompress a body according to its `compression` header or its content encoding.

    With `guess`, an unlabelled gzip or zlib body is recognized too. The bytes are returned
    unchanged if decompression fails.
    """
    label = (properties.headers or {}).get("compression")
    if not isinstance(label, str):  # a string may name a codec that the program has registered
        codec = body_type(properties).codec
        label = None if codec is None else codec.content_type
    if label is None and guess and body.startswith(GZIP_STARTS):
        label = "gzip"
    if label is None:
        return body
    from minibroker_client import compression  # noqa: PLC0415 -- lazy import
    from minibroker_client.exceptions import SerializationError  # noqa: PLC0415 -- lazy import

    try:
        return compression.decompress(body, label)
    except (SerializationError, ValueError, LookupError):
        return body


def decoded(body: bytes, properties: Properties) -> object:
    """Decompress a body, and decode it according to its content type: text, JSON, msgpack or YAML.

    The result is bytes if the content type is unknown or decoding fails.
    """
    plain, content_type = decompressed(body, properties), properties.content_type
    if content_type is None or content_type in UNSAFE_CONTENT_TYPES:
        return plain
    from minibroker_client import serialization  # noqa: PLC0415 -- lazy import
    from minibroker_client.exceptions import SerializationError  # noqa: PLC0415 -- lazy import

    encoding = _character_encoding(properties)
    try:
        kind, _, parameters = map(str.strip, content_type.lower().partition(";"))
        if kind.startswith("text/"):
            charset = parameters.partition("charset=")[2].partition(";")[0].strip('"')
            return plain.decode(encoding or charset or "utf-8")
        is_json = kind == "application/json" or kind.endswith("+json")
        if is_json and content_type not in serialization.registry.type_to_name:
            content_type = "application/json"
        return serialization.loads(plain, content_type, encoding or "binary", accept=[content_type])
    except (SerializationError, ValueError, LookupError):
        return plain


def _character_encoding(properties: Properties) -> str | None:
    """Return the content encoding without its compression: "UTF-8" for Spring's "gzip:UTF-8"."""
    parts = map(str.strip, re.split("[:,]", properties.content_encoding or ""))
    return next(
        (each for each in parts if not body_type(Properties(content_encoding=each)).codec), None
    )
