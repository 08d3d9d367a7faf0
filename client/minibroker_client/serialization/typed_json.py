"""The JSON serializer, which encodes dates, decimals, UUIDs and bytes in Kombu's format.

Registering a type changes process-wide state, so do it at startup.

Decoding uses msgspec if it is installed, which halves the time. Encoding always uses the standard
library, so that a message's bytes do not depend on the installed packages. msgspec and orjson
encode a small dict in 0.2 µs instead of 1.7 µs, but silently write values such as UUIDs as plain
strings. After the cheapest check for those values, with `marshal`, orjson saves 0.7 µs, which is
only 7% of the cost of an in-process message.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any

from minibroker.common.lazy_imports import LazyModule, imported_class
from minibroker.common.signals import reraise_interrupt

if TYPE_CHECKING:
    import uuid
else:
    uuid = LazyModule("uuid")


_DJANGO_LAZY_STRING = "django.utils.functional", "Promise"
"""The module and class name of Django's lazily translated strings."""
_MARKER_KEYS = {"__type__", "__value__"}
_types: dict[type, tuple[str | None, Callable[[Any], Any]]] = {}
_markers: dict[str, Callable[[Any], Any]] = {}


def _identity(value: Any) -> Any:
    return value


def register_type[T](
    t: type[T],
    marker: str | None,
    encoder: Callable[[T], Any],
    decoder: Callable[[Any], T] = _identity,
) -> None:
    """Add support for a type to the JSON serializer.

    A value is encoded as `{"__type__": marker, "__value__": encoder(value)}`. An instance of an
    unregistered subclass uses the first registered class that it inherits from. This is the
    equivalent of `kombu.utils.json.register_type`.

    Args:
        t: The class to support.
        marker: The name that identifies the type in JSON. With `None`, only `encoder(value)` is
            written, and it is not converted back.
        encoder: Converts an instance to a JSON-serializable value.
        decoder: Converts that value back to an instance. By default the value is returned as is.
    """
    _types[t] = (marker, encoder)
    if marker is not None:
        _markers[marker] = decoder


def _register_uuid() -> None:
    """Add the `UUID` encoder once the program has imported that module, which is slow to load."""
    if (kind := imported_class("uuid", "UUID")) and kind not in _types:
        _types[kind] = ("uuid", lambda value: {"hex": value.hex})


def has_encoder(kind: type) -> bool:
    """Return whether a class has a `__json__` method or is covered by `register_type`."""
    _register_uuid()
    return kind in _types or hasattr(kind, "__json__") or issubclass(kind, tuple(_types))


def to_serializable(value: Any) -> Any:
    """Convert a value that `json` cannot encode to one that it can, or raise `TypeError`."""
    reducer = getattr(value, "__json__", None)
    if reducer is not None:
        return reducer()
    found = _types.get(type(value))
    if found is None:
        _register_uuid()
        classes = (type(value), *_types)  # A copy, because another thread may be adding `UUID`.
        found = next((_types[t] for t in classes if t in _types and isinstance(value, t)), None)
    if found is not None:
        marker, encoder = found
        return encoder(value) if marker is None else _tagged(marker, encoder(value))
    if isinstance(value, bytes):
        return _tagged_bytes(value)
    if any((t.__module__, t.__name__) == _DJANGO_LAZY_STRING for t in type(value).__mro__):
        return str(value)
    raise TypeError(
        f"{type(value).__name__} is not JSON serializable: add support for it with register_type"
    )


def _tagged_bytes(value: bytes) -> dict[str, Any]:
    try:
        return _tagged("bytes", value.decode())
    except UnicodeDecodeError:
        return _tagged("base64", base64.b64encode(value).decode())


def _tagged(marker: str, value: Any) -> dict[str, Any]:
    return {"__type__": marker, "__value__": value}


def object_hook(o: dict[str, Any]) -> Any:
    """Decode a `{"__type__": …, "__value__": …}` object, and return other dicts unchanged.

    An application dict with exactly these two keys cannot be distinguished from an encoded value.
    """
    if o.keys() != _MARKER_KEYS:
        return o
    decoder = _markers.get(o["__type__"])
    if decoder is None:
        raise ValueError(f"unknown __type__ {o['__type__']!r}")
    return decoder(o["__value__"])


_encode = json.JSONEncoder(default=to_serializable).encode
_decode_typed = json.JSONDecoder(object_hook=object_hook).decode
_scan = json.JSONDecoder().scan_once  # type: ignore[attr-defined]  # not in typeshed
_make = json.encoder.c_make_encoder  # type: ignore[attr-defined]  # not in typeshed
"""The C encoder factory, or `None` if this Python has no C accelerator for `json`."""
# Built once: `JSONEncoder.encode` rebuilds it on each call, which costs 1.9 of 4.8 us for a small
# dict.
_chunks = _make and _make(
    None,
    to_serializable,
    json.encoder.encode_basestring_ascii,
    None,
    ": ",
    ", ",
    False,
    False,
    True,
)


def encode(value: Any) -> str:
    """Serialize a value to JSON. May raise `TypeError`, `ValueError` or `RecursionError`."""
    if _chunks is None:
        return _encode(value)
    try:
        return "".join(_chunks(value, 0))
    except RecursionError:
        return _encode(value)  # The slow encoder reports circular references properly.


def _decode_with_scanner(text: str) -> Any:
    value, end = _scan(text, 0)
    if end != len(text):
        raise ValueError("extra data after the JSON value")
    return value


@cache
def plain_decoder() -> Callable[[str], Any]:
    """Return the fastest available decoder for JSON without type markers.

    It may reject input that `json` accepts. orjson is not used because it turns integers larger
    than 64 bits into floats.
    """
    try:
        decoder: Callable[[str], Any] = import_module("msgspec.json").Decoder().decode
    except ImportError:
        return _decode_with_scanner
    return decoder


def _text(data: Any) -> str:
    return data if isinstance(data, str) else str(data, "utf-8")


def decode(data: Any) -> Any:
    """Deserialize JSON from a `str`, or from a buffer in UTF-8, UTF-16 or UTF-32.

    Raises:
        ValueError: The input is not valid JSON or has an unregistered type marker.
    """
    try:
        text = data.decode() if data.__class__ is bytes else _text(data)
        # Only type markers need the per-object Python hook. A marker may contain \u escapes.
        if "__type__" not in text and "\\u00" not in text:
            return plain_decoder()(text)
    except Exception:  # noqa: BLE001 -- `json` accepts the input or reports the error
        reraise_interrupt()
    if not isinstance(data, str):
        data = str(data, json.detect_encoding(bytes(data)))
    return _decode_typed(data)


register_type(datetime, "datetime", datetime.isoformat, datetime.fromisoformat)
register_type(date, "date", date.isoformat, lambda text: datetime.fromisoformat(text).date())
register_type(time, "time", time.isoformat, time.fromisoformat)
register_type(Decimal, "decimal", str, Decimal)
_markers["uuid"] = lambda found: uuid.UUID(**found)
_markers["bytes"] = str.encode
_markers["base64"] = base64.b64decode
