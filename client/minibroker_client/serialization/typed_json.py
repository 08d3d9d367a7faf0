"""The json serializer: json, with dates, decimals, UUIDs and bytes as Kombu writes them.

Registering a type changes a table of the process; do it at start-up.
"""

from __future__ import annotations

import base64
import json
import uuid
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from functools import cache
from importlib import import_module
from typing import Any, TypeVar

T = TypeVar("T")

_DJANGOS = "django.utils.functional", "Promise"
"""Text that is translated when it is used."""
_MARKER_KEYS = {"__type__", "__value__"}
_types: dict[type, tuple[str | None, Callable[[Any], Any]]] = {}
_markers: dict[str, Callable[[Any], Any]] = {}


def _same(value: Any) -> Any:
    return value


def register_type(
    t: type[T],
    marker: str | None,
    encoder: Callable[[T], Any],
    decoder: Callable[[Any], T] = _same,
) -> None:
    """Teach the json serializer a type (Kombu: `kombu.utils.json.register_type`).

    A value travels as `{"__type__": marker, "__value__": encoder(value)}`. With `marker=None` it
    travels as `encoder(value)` alone and is not turned back. A subclass without an entry of its own
    is encoded as the first registered class that it is an instance of.
    """
    _types[t] = (marker, encoder)
    if marker is not None:
        _markers[marker] = decoder


def known_form(value: Any) -> Any:
    """What `json` asks about a value that it does not know: one that it does, or `TypeError`."""
    reducer = getattr(value, "__json__", None)
    if reducer is not None:
        return reducer()
    found = _types.get(type(value))
    if found is None:
        found = next((v for t, v in _types.items() if isinstance(value, t)), None)
    if found is not None:
        marker, encoder = found
        return encoder(value) if marker is None else _tagged(marker, encoder(value))
    if isinstance(value, bytes):
        return _tagged_bytes(value)
    if any((t.__module__, t.__name__) == _DJANGOS for t in type(value).__mro__):
        return str(value)
    raise TypeError(f"json has no rule for {type(value).__name__}")


def _tagged_bytes(value: bytes) -> dict[str, Any]:
    try:
        return _tagged("bytes", value.decode())
    except UnicodeDecodeError:
        return _tagged("base64", base64.b64encode(value).decode())


def _tagged(marker: str, value: Any) -> dict[str, Any]:
    return {"__type__": marker, "__value__": value}


def object_hook(o: dict[str, Any]) -> Any:
    """Turn a marked object back; a sender's own dict with just these two keys is taken for one."""
    if o.keys() != _MARKER_KEYS:
        return o
    decoder = _markers.get(o["__type__"])
    if decoder is None:
        raise ValueError(f"unknown __type__ {o['__type__']!r}")
    return decoder(o["__value__"])


_encode = json.JSONEncoder(default=known_form).encode
_decode_typed = json.JSONDecoder(object_hook=object_hook).decode
_scan = json.JSONDecoder().scan_once  # type: ignore[attr-defined]  # not in typeshed
_make = json.encoder.c_make_encoder  # type: ignore[attr-defined]  # not in typeshed
"""None where Python has no C code for it."""
# `JSONEncoder.encode` builds this anew for each call: 1.9 of 4.8 us for a small dict.
_chunks = _make and _make(
    None, known_form, json.encoder.encode_basestring_ascii, None, ": ", ", ", False, False, True
)


def encode(value: Any) -> str:
    """The json text of a value. Raises `TypeError`, `ValueError` and `RecursionError`."""
    if _chunks is None:
        return _encode(value)
    try:
        return "".join(_chunks(value, 0))
    except RecursionError:
        return _encode(value)  # which says whether the value contains itself


def _scanned(text: str) -> Any:
    value, end = _scan(text, 0)
    if end != len(text):
        raise ValueError("more follows")
    return value


@cache
def plain_decoder() -> Callable[[str], Any]:
    """The quickest way to read json without marked objects; it may refuse what `json` takes.

    Not orjson, which makes floats of integers over 64 bits.
    """
    try:
        decoder: Callable[[str], Any] = import_module("msgspec.json").Decoder().decode
    except ImportError:
        return _scanned
    return decoder


def _text(data: Any) -> str:
    return data if isinstance(data, str) else str(data, "utf-8")


def decode(data: Any) -> Any:
    """The value of a json text, given as `str`, `bytes` or another buffer of UTF-8, -16 or -32.

    Raises `ValueError` and its kin for what is not json, or names a type that is not registered.
    """
    try:
        text = data.decode() if data.__class__ is bytes else _text(data)
        # Only marked objects need Python code for each. A letter of the mark may be escaped.
        if "__type__" not in text and "\\u00" not in text:
            return plain_decoder()(text)
    except Exception:  # noqa: BLE001 -- `json` takes it, or says what is wrong
        pass
    if not isinstance(data, str):
        data = str(data, json.detect_encoding(bytes(data)))
    return _decode_typed(data)


register_type(datetime, "datetime", datetime.isoformat, datetime.fromisoformat)
register_type(date, "date", date.isoformat, lambda text: datetime.fromisoformat(text).date())
register_type(time, "time", time.isoformat, time.fromisoformat)
register_type(Decimal, "decimal", str, Decimal)
register_type(uuid.UUID, "uuid", lambda u: {"hex": u.hex}, lambda found: uuid.UUID(**found))
_markers["bytes"] = str.encode
_markers["base64"] = base64.b64decode
