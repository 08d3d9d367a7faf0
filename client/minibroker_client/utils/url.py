"""Helpers for splitting, building and sanitizing broker URLs."""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote

from minibroker.common.urls import is_url, masked_login, read_url, write_url

from ..settings.parameters import MASK, parse_ssl_cert_reqs, parse_url
from ..transport import is_postgresql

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
"""Percent-encode a string for use in any part of a URL."""


class urlparts(NamedTuple):  # noqa: N801 -- Kombu's name
    """The components of a URL. Omitted components are `None`."""

    scheme: str
    hostname: str | None
    port: int | None
    username: str | None
    password: str | None
    path: str | None
    """The path, without its leading slash."""
    query: dict[str, str]


def url_to_parts(url: str) -> urlparts:
    """Split a URL into its components. Use `parse_url` to interpret them as broker settings."""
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
    query: Any = None,  # noqa: ARG001 -- Kombu's signature; Kombu omits it too
    sanitize: bool = False,
    mask: str = MASK,
) -> str:
    """Build a URL from its components. With `sanitize`, replace the password with `mask`."""
    if sanitize:
        user, password = masked_login(scheme, user, password, mask)
    else:
        password = safequote(password or "")
    return write_url(scheme, host or "", port, path or "", user, password)


def sanitize_url(url: str, mask: str = MASK) -> str:
    """Return the URL with its password masked."""
    parts = read_url(url, is_postgresql)
    place = parts.scheme, parts.host, parts.port
    return as_url(*place, parts.user, parts.password, parts.vhost, sanitize=True, mask=mask)


def maybe_sanitize_url(url: Any, mask: str = MASK) -> Any:
    """Mask the password if `url` is a URL. Return any other value unchanged."""
    return sanitize_url(url, mask) if isinstance(url, str) and is_url(url) else url
