"""Parses content types, such as `application/json; charset=utf-8`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

MAX_LENGTH = 1024
"""The number of characters that are parsed. The `email` package needs quadratic time for some."""


class ContentType(NamedTuple):
    """A parsed content type. Instances are cached, so they must not be changed."""

    media_type: str
    """The type and subtype, in lowercase."""
    parameters: Mapping[str, str]
    """The unquoted values, by lowercase name."""

    @property
    def is_json(self) -> bool:
        """Whether the type is `application/json`, or has the suffix `+json`."""
        return self.media_type == "application/json" or self.media_type.endswith("+json")

    def text_encoding(self, content_encoding: str | None) -> str | None:
        """Return a body's character set if one is declared, or else `content_encoding`.

        A character set in `content_encoding` takes precedence over the `charset` parameter, because
        Kombu encodes a string with it regardless of that parameter.
        """
        charset = self.parameters.get("charset")
        return charset if charset and not _is_charset(content_encoding) else content_encoding


def parse_content_type(value: object) -> ContentType:
    """Parse a content type. Never raises: `None` and other values that are not text are empty."""
    return _parse(value[:MAX_LENGTH] if isinstance(value, str) else "")


def charset_of(content_type: object) -> str:
    """Return the character set in which to encode a string: the `charset` parameter, or UTF-8."""
    if isinstance(content_type, str) and ";" in content_type:
        return parse_content_type(content_type).parameters.get("charset") or "utf-8"
    return "utf-8"


@lru_cache(256)
def _parse(text: str) -> ContentType:
    # Not `get_content_type`, which reports a malformed type as `text/plain`.
    media_type, _, parameters = text.partition(";")
    return ContentType(media_type.strip().lower(), _parameters(text) if parameters else {})


def _parameters(text: str) -> dict[str, str]:
    from email.message import Message  # noqa: PLC0415 -- slow to import

    headers = Message()
    headers["content-type"] = text
    try:
        pairs: Sequence[tuple[str, str | tuple[str, ...]]] = headers.get_params([])[1:]
    except TypeError, ValueError:  # malformed RFC 2231 continuations, such as `a*0=x; a*=y`
        return {}
    # An RFC 2231 value is a tuple of its character set, language and text.
    return {name.lower(): value if isinstance(value, str) else value[2] for name, value in pairs}


def _is_charset(name: str | None) -> bool:
    if not (name and name.isascii()):  # looking up a non-ASCII name is deprecated
        return False
    try:
        "".encode(name)
    except LookupError, ValueError:
        return False
    return True
