"""Decodes a message body according to its properties, and encodes an edited body in the same way.

Decoding is bounded by a size limit and never raises for a malformed body. Pickle is never loaded.
"""

from __future__ import annotations

import gzip
import json
import re
from contextlib import suppress
from dataclasses import dataclass
from encodings import normalize_encoding
from encodings.aliases import aliases
from functools import cache, lru_cache
from typing import Any, Literal, NamedTuple, cast

import msgpack

from ..common.compression import (
    BROTLI,
    CODECS,
    ZLIB,
    Codec,
    Functions,
    IncompleteOutput,
    OutputTooLarge,
)
from ..common.content_types import parse_content_type
from ..errors import SyntaxInvalid
from ..server.amqp1.conversion import ENCODED
from ..wire.amqp1 import sections, values
from ..wire.as_json import to_readable_json
from ..wire.properties import Properties

type Format = Literal["json", "msgpack", "text", "image", "pickle", "binary", "empty"]

MAX_DECODED = 1 << 20
"""The number of bytes of a body that are decompressed or parsed, at most."""
IMAGES = {"image/png", "image/jpeg", "image/gif", "image/webp", "image/bmp", "image/avif"}
"""Raster formats only, because SVG can contain scripts."""
PICKLES = {"application/x-python-serialize", "application/x-python", "application/pickle"}
MSGPACK = {"application/x-msgpack", "application/msgpack", "application/vnd.msgpack"}
CODECS_BY_LABEL = {
    **{label: codec for codec in CODECS for label in (codec.content_type, *codec.aliases)},
    **dict.fromkeys(("application/gzip", "application/zlib", "x-gzip", "deflate"), ZLIB),
    "br": BROTLI,
}
CHARSETS = {
    alias: name
    for known, name in aliases.items()
    for alias in (known, name)
    if not name.endswith("_codec") and name not in {"mbcs", "rot_13"}
}
"""Python's character sets. Its other codecs, such as punycode, are not safe for any input."""
GZIP_MAGIC = b"\x1f\x8b"
AMQP_VALUE = bytes((0, sections.SMALL_ULONG, sections.VALUE))
"""The start of an AMQP 1.0 `amqp-value` section."""
MAX_CHARACTER = 4
"""The size in bytes of the longest character, which a cut at the size limit may split."""
_CONTROL_CHARACTERS = re.compile("[\x00-\x08\x0e-\x1a\x1c-\x1f]")
_JSON_START = re.compile(r"\s*[\[{]")
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False)


class BodyType(NamedTuple):
    """The format, character set and compression that a message's properties declare."""

    format: Format | None
    """`None` if the content type is absent or unknown."""
    charset: str
    codec: Codec | None
    is_amqp_value: bool
    """Whether the body consists of AMQP 1.0 sections, as it does for a string or a map."""


@dataclass(slots=True)
class Decoded:
    """A decoded body."""

    data: bytes
    """The decompressed bytes, up to the limit."""
    size: int | None
    """The size of the whole decompressed body, or `None` if that is unknown."""
    truncated: bool
    format: Format = "binary"
    text: str | None = None
    compression: str | None = None
    error: str | None = None


# -- Properties


def body_type(properties: Properties) -> BodyType:
    """Return the body type that the properties declare."""
    headers = properties.headers
    label = headers.get("compression") if headers else None
    if isinstance(label, bytes):
        label = label[:100].decode("latin-1")
    kind, encoding = properties.content_type, properties.content_encoding
    # An in-process consumer can set properties to any type.
    return _body_type(
        kind if isinstance(kind, str) else "",
        encoding if isinstance(encoding, str) else "",
        label[:100] if isinstance(label, str) else "",
        properties.type == ENCODED,
    )


@lru_cache(256)
def _body_type(content_type: str, encoding: str, label: str, is_amqp_value: bool) -> BodyType:
    media_type, parameters = parse_content_type(content_type)
    # Kombu puts the character set in `content_encoding`, and Spring AMQP "gzip:UTF-8".
    encodings = [each.strip() for each in re.split("[:,]", encoding.lower())]
    charsets = filter(str.isascii, [*encodings, parameters.get("charset", "").lower()])
    charset = next(filter(None, map(CHARSETS.get, map(normalize_encoding, charsets))), "utf_8")
    codec = next(filter(None, map(CODECS_BY_LABEL.get, [label.lower(), *encodings])), None)
    return BodyType(_declared_format(media_type), charset, codec, is_amqp_value)


def _declared_format(media_type: str) -> Format | None:
    if media_type.endswith(("/json", "+json")):
        return "json"
    if media_type.startswith("text/"):
        return "text"
    if media_type in MSGPACK:
        return "msgpack"
    if media_type in PICKLES:
        return "pickle"
    return "image" if media_type in IMAGES else None


# -- Decoding


def decode(kind: BodyType, body: bytes, limit: int, size: int | None = None) -> Decoded:
    """Decode up to `limit` bytes of a body. `size` is its full size, if `body` is only its start.

    Only MessagePack and AMQP 1.0 values are parsed. JSON has the format "text" until `check_json`.
    """
    found = decompress(kind, body, limit, size)
    if not found.data and not found.truncated:
        found.format = "empty"
    elif found.error is not None:
        _read_text(found, kind)
    elif kind.is_amqp_value and found.data.startswith(AMQP_VALUE):
        _read_amqp_value(found)
    elif kind.format == "msgpack":
        _read_msgpack(found)
    elif kind.format in {"image", "pickle"}:
        found.format = kind.format
    else:
        _read_text(found, kind)
    return found


def decompress(kind: BodyType, body: bytes, limit: int, size: int | None = None) -> Decoded:
    """Return up to `limit` decompressed bytes, or the body itself if it cannot be decompressed."""
    size = len(body) if size is None else size
    plain = Decoded(body[:limit], size, size > min(limit, len(body)))
    if kind.codec is None or not body:
        return plain
    name = "gzip" if kind.codec is ZLIB and body.startswith(GZIP_MAGIC) else kind.codec.name
    # No codec needs this much input for `limit` bytes, and each copies the input that it leaves.
    start = body[: 2 * max(limit, MAX_DECODED)]
    try:
        data = _functions(kind.codec)[1](start, limit)
    except Exception as error:  # noqa: BLE001 -- each codec's package has its own exceptions
        if isinstance(error, IncompleteOutput) and (
            isinstance(error, OutputTooLarge) or len(start) < size
        ):
            return Decoded(error.output[:limit], None, truncated=True, compression=name)
        is_readable = isinstance(error, ImportError | IncompleteOutput)  # not a codec's own text
        problem = error if is_readable else "it is corrupt or not compressed"
        plain.error = f"cannot decompress the body as {name}: {problem}"
        return plain
    return Decoded(data, len(data), truncated=False, compression=name)


@cache
def _functions(codec: Codec) -> Functions:
    return codec.load()


def _read_text(found: Decoded, kind: BodyType) -> None:
    is_declared = kind.format in {"json", "text"} and found.error is None
    try:
        text = found.data.decode(kind.charset)
    except UnicodeDecodeError as error:
        if not found.truncated or error.start <= len(found.data) - MAX_CHARACTER:
            if is_declared:
                found.error = f"the body is not valid {error.encoding}, at byte {error.start}"
            return
        text = found.data[: error.start].decode(kind.charset, "replace")
    if text and (is_declared or not _CONTROL_CHARACTERS.search(text)):
        found.format, found.text = "text", text


def _read_msgpack(found: Decoded) -> None:
    if found.truncated:
        found.error = "the body is too large to decode as MessagePack"
        return
    try:
        # Check the declared lengths first, because unpacking allocates each array in advance.
        unpacker = msgpack.Unpacker(max_buffer_size=len(found.data))
        unpacker.feed(found.data)
        unpacker.skip()
        value = msgpack.unpackb(found.data, strict_map_key=False, timestamp=3)
        found.format, found.text = "msgpack", json_text(value)
    except ValueError, TypeError, OverflowError, RecursionError, msgpack.UnpackException:
        found.error = "the body is not valid MessagePack"


def _read_amqp_value(found: Decoded) -> None:
    if found.truncated:
        found.error = "the body is too large to decode as an AMQP 1.0 value"
        return
    try:
        value = values.decode(found.data, len(AMQP_VALUE))[0]
    except SyntaxInvalid as error:
        found.error = f"the body is not a valid AMQP 1.0 value: {error}"
        return
    if isinstance(value, str):
        found.format, found.text = "text", str(value)
    elif isinstance(value, bytes):
        found.data, found.size = bytes(value), len(value)
    else:
        found.format, found.text = "json", json_text(_without_descriptors(value))


def _without_descriptors(value: Any) -> Any:
    """Drop AMQP 1.0 descriptors, because each item of an array would repeat a long one."""
    if isinstance(value, values.Described):
        return _without_descriptors(value.value)
    if isinstance(value, dict):
        return {name: _without_descriptors(each) for name, each in value.items()}
    return list(map(_without_descriptors, value)) if isinstance(value, list) else value


def json_text(value: object) -> str:
    """Return a value as JSON for display. Bytes become strings that hold their `repr`."""
    try:
        return _ENCODER.encode(value)
    except TypeError, ValueError:
        return _ENCODER.encode(to_readable_json(value, repr))


def check_json(found: Decoded, kind: BodyType) -> None:
    """Set the format to "json" if the text is complete and valid JSON, or else note the error."""
    if found.format != "text" or found.text is None or found.truncated or found.error:
        return
    if kind.format == "json" or _JSON_START.match(found.text):
        problem = _json_problem(found.text)
        if problem is None:
            found.format = "json"
        elif kind.format == "json":
            found.error = f"the body is not valid JSON: {problem}"


def _json_problem(text: str) -> str | None:
    try:
        json.loads(text, parse_int=str, parse_float=str, parse_constant=_reject_constant)
    except RecursionError:
        return "it is nested too deeply"
    except ValueError as error:
        return str(error)
    return None


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not a JSON number")


# -- Encoding


def is_editable(found: Decoded, kind: BodyType) -> bool:
    """Return whether encoding the decoded text gives the same bytes again, before compression."""
    if found.truncated or (kind.codec is not None and found.compression is None):
        return False
    if found.format == "empty":
        return kind.format not in {"image", "pickle"}
    with suppress(ValueError):
        return found.text is not None and _serialize(found.text, kind, found.data) == found.data
    return False


def encode(text: str, kind: BodyType, original: Decoded) -> bytes:
    """Serialize and compress a text that replaces the body `original`.

    Raises:
        ValueError: The text cannot be serialized, or it would replace valid JSON with invalid JSON.
    """
    if len(text) > 2 * MAX_DECODED:
        raise ValueError(f"it exceeds {2 * MAX_DECODED} characters; use payload instead")
    if kind.format == original.format == "json" and (problem := _json_problem(text)):
        raise ValueError(f"the content type is JSON, but the text is not: {problem}")
    try:
        data = _serialize(text, kind, original.data)
    except UnicodeEncodeError as error:
        raise ValueError(
            f"the message's character set, {kind.charset.replace('_', '-')}, has no character "
            f"{error.object[error.start]!r}; remove it, or set content_encoding to utf-8"
        ) from None
    if kind.codec is None:
        return data
    if kind.codec is ZLIB and original.compression == "gzip":
        return gzip.compress(data, mtime=0)
    try:
        return _functions(kind.codec)[0](data)
    except ImportError as error:
        raise ValueError(str(error)) from None


def _encode_text(text: str, charset: str, original: bytes) -> bytes:
    """Encode a text in the original's byte order. Java writes UTF-16 as big-endian."""
    if charset in {"utf_16", "utf_32"} and original.startswith("\ufeff".encode(f"{charset}_be")):
        return f"\ufeff{text}".encode(f"{charset}_be")
    return text.encode(charset)


def _serialize(text: str, kind: BodyType, original: bytes) -> bytes:
    if kind.is_amqp_value:
        return sections.section(sections.VALUE, text)
    if kind.format != "msgpack":
        return _encode_text(text, kind.charset, original)
    try:
        return cast("bytes", msgpack.packb(json.loads(text)))
    except (ValueError, OverflowError, RecursionError) as error:
        raise ValueError(f"a MessagePack body is edited as JSON: {error}") from None
