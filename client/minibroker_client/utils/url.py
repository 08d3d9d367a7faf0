"""Broker URLs, their parts, and how to show them."""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote

from minibroker.common.urls import is_url, read_url, write_url

from ..settings.parameters import MASK, parse_ssl_cert_reqs, parse_url

__all__ = [
    "as_url",
    "maybe_sanitize_url",
    "parse_ssl_cert_reqs",
    "parse_url",
    "safequote",
    "sanitize_url",
    "url_to_parts",
    "urlparts",
]

safequote = partial(quote, safe="")
"""Text as it may stand in any part of a URL."""


class urlparts(NamedTuple):  # noqa: N801 -- Kombu's name
    """The parts of a URL; None for what it does not say."""

    scheme: str
    hostname: str | None
    port: int | None
    username: str | None
    password: str | None
    path: str | None
    """Without its first slash."""
    query: dict[str, str]


def url_to_parts(url: str) -> urlparts:
    """The parts of a URL as they stand there: `parse_url` knows what they mean."""
    parts = read_url(url)
    return urlparts(
        parts.scheme, parts.host or None, parts.port, parts.user, parts.password,
        parts.vhost or None, dict(parts.query),
    )  # fmt: skip


def as_url(  # noqa: PLR0913 -- the parts of a URL
    scheme: str,
    host: str | None = None,
    port: int | None = None,
    user: str | None = None,
    password: str | None = None,
    path: str | None = None,
    query: Any = None,  # noqa: ARG001 -- Kombu's: not shown there, either
    sanitize: bool = False,
    mask: str = MASK,
) -> str:
    """The URL of these parts, with `sanitize` without the password."""
    shown = password and (mask if sanitize else safequote(password))
    return write_url(scheme, host or "", port, path or "", user, shown or "")


def sanitize_url(url: str, mask: str = MASK) -> str:
    """A URL without its password."""
    return as_url(*url_to_parts(url), sanitize=True, mask=mask)


def maybe_sanitize_url(url: Any, mask: str = MASK) -> Any:
    """A URL without its password; anything else as it is."""
    return sanitize_url(url, mask) if isinstance(url, str) and is_url(url) else url
