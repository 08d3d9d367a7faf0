"""Conversion between strings and bytes, and a `repr` that never raises."""

from __future__ import annotations

import sys
from typing import Any

__all__ = [
    "bytes_to_str",
    "default_encode",
    "default_encoding",
    "ensure_bytes",
    "from_utf8",
    "get_default_encoding_file",
    "safe_repr",
    "safe_str",
    "set_default_encoding_file",
    "str_to_bytes",
]

_file: Any = None


def str_to_bytes(s: Any) -> Any:
    """Encode a `str` as UTF-8. Return any other value unchanged."""
    return s.encode() if isinstance(s, str) else s


ensure_bytes = str_to_bytes


def bytes_to_str(s: Any) -> Any:
    """Decode `bytes` as UTF-8, replacing invalid sequences. Return any other value unchanged."""
    return s.decode(errors="replace") if isinstance(s, bytes) else s


def safe_str(s: Any, errors: str = "replace") -> str:
    """Convert any value to `str`, decoding bytes and using `safe_repr` for other objects."""
    if isinstance(s, bytes):
        return s.decode(errors=errors)
    return s if isinstance(s, str) else safe_repr(s)


def safe_repr(o: Any, errors: str = "replace") -> str:  # noqa: ARG001 -- Kombu's signature
    """Return `repr(o)`, or a placeholder with the object's type and the error if that raises."""
    try:
        return repr(o)
    except Exception as error:  # noqa: BLE001 -- a third-party __repr__ may raise anything
        return f"<{type(o).__name__} without a repr: {type(error).__name__}>"


def set_default_encoding_file(file: Any) -> None:
    """Set the file whose encoding `default_encoding` returns."""
    global _file  # noqa: PLW0603 -- process-wide, as in Kombu
    _file = file


def get_default_encoding_file() -> Any:
    """Return the file set by `set_default_encoding_file`, or `None`."""
    return _file


def default_encoding(file: Any = None) -> str:
    """Return the encoding of `file` or the default file, or else the file system encoding."""
    return getattr(file or _file, "encoding", None) or sys.getfilesystemencoding()


def from_utf8(s: Any, *_: Any, **__: Any) -> Any:
    """Return `s` unchanged. This function exists for Kombu compatibility."""
    return s


def default_encode(obj: Any) -> Any:
    """Return `obj` unchanged. This function exists for Kombu compatibility."""
    return obj
