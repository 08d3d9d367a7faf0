"""Parsing and formatting of broker URLs: `scheme://user:password@host:port/vhost?name=value`.

Unescaped special characters are accepted if their meaning is unambiguous; otherwise the error
explains how to escape them. Neither an error nor any exception chained to it contains the password.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, quote, unquote

from .file_urls import from_kombu_url, is_file_url

URL_FORMAT = "scheme://user:password@host:port/vhost"
ESCAPES = {"/": "%2F", "?": "%3F", "#": "%23"}
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*")
_URL_SEPARATOR = re.compile(r";(?=\s*(?:[A-Za-z][A-Za-z0-9+.-]*://|file:))")
"""Matches a `;` that separates two URLs, but not one inside a URL."""
_LOGIN_SEPARATOR = re.compile(r"(@[^@;]*);(?=[^@;:/]+:[^@;]*@)")
"""Matches a `;` between one `user:password@host` and another that has no scheme."""
_UNAMBIGUOUS_HOST = re.compile(
    r"(?:.*@)?(?:localhost|\d+(?:\.\d+){3}|\[[^]]*\])(?::\d*)?", re.IGNORECASE | re.DOTALL
)
"""Matches an authority that cannot be the start of a user name and password."""
_PARAMETER = re.compile(r"[^?#@]*\?[\w.-]+=")
"""Matches a path without `@`, followed by the first query parameter name."""
_REPLACEMENT_CHARACTER = "\N{REPLACEMENT CHARACTER}"
BASE64_PASSWORD_SCHEMES = frozenset({"azureservicebus", "sqs"})
"""Schemes whose passwords are base64 keys that may contain `/`, and whose paths never
contain `@`.
"""
LOCAL_SCHEMES = frozenset({"file", "memory"})
"""The schemes of a broker that the client itself starts, on the same machine."""
HOSTLESS_SCHEMES = frozenset({"memory"})
"""Schemes that have a name instead of a host. The name may contain `?` and `#` unescaped."""
_DRIVER_QUERY_SCHEMES = ("azureservicebus", "mongodb", "mqtt", "nats", "sqs")
SOCKET_SCHEMES = frozenset({"socket", "unix"})
"""Schemes, or scheme suffixes after a `+`, whose URL path is a Unix socket. Alone, they select
Redis.
"""
LIBPQ_SCHEMES = frozenset({"postgres", "postgresql"})
POSTGRESQL_SCHEMES = LIBPQ_SCHEMES | {
    "postgis", "postgresql+asyncpg", "postgresql+psycopg", "postgresql+psycopg2",
}  # fmt: skip
"""libpq's schemes, with those of GeoDjango and SQLAlchemy."""
FAMILIES = {
    "amqp": "amqp", "amqps": "amqp",
    "azureservicebus": "azureservicebus",
    "file": "file",
    "memory": "memory",
    "minibroker": "minibroker", "minibrokers": "minibroker",
    "mongodb": "mongodb", "mongodb+srv": "mongodb",
    "mqtt": "mqtt", "mqtts": "mqtt",
    "nats": "nats",
    **dict.fromkeys(sorted(LIBPQ_SCHEMES), "postgresql"),
    "redis": "redis", "rediss": "redis", "sentinel": "redis",
    "sqs": "sqs",
    "valkey": "redis", "valkeys": "redis",
}  # fmt: skip
"""The built-in schemes, each with the canonical scheme of its transport."""
SchemeTest = Callable[[str], bool]
_SECRET_PARAMETER = r"""(?xi)((?:^|[?&;])
    (?:[\w.-]{0,30}(?:password|secret|token)|scram_\w+_key|authMechanismProperties)=)[^&\s]+"""
"""Matches libpq's and pymongo's secrets in a query string."""


@dataclass(slots=True)
class BrokerURL:
    """The percent-decoded parts of a URL. Missing parts are `None` or empty."""

    scheme: str
    """The scheme, in lower case."""
    user: str | None = field(default=None, repr=False)
    password: str | None = field(default=None, repr=False)
    host: str = ""
    """The host, with its case preserved because `memory://` names are case-sensitive.

    If it contains commas, it is a list of hosts with their ports.
    """
    port: int | None = None
    path: str = ""
    """The path, including its leading slash."""
    query: list[tuple[str, str]] = field(default_factory=list, repr=False)

    @property
    def vhost(self) -> str:
        """The virtual host named by the path, or an empty string if there is none."""
        return self.path.removeprefix("/")


def has_own_query(scheme: str) -> bool:
    """Return whether the query string of URLs with this scheme is passed to the
    backend's driver.
    """
    return scheme.startswith(_DRIVER_QUERY_SCHEMES)


def mask_query_secrets(text: str, mask: str = "**") -> str:
    """Mask the secrets that a URL can have in its query string, such as a key's password."""
    return re.sub(_SECRET_PARAMETER, lambda found: found[1] + mask, text)


def masked_login(
    scheme: str, user: str | None, password: object, mask: str = "**"
) -> tuple[str, str]:
    """Return the user and password to show. On NATS, a user without a password is a token."""
    if scheme == "nats" and user and not password:
        return mask, ""
    return user or "", mask if password else ""


def is_url(text: str) -> bool:
    """Return whether a string is a URL, as opposed to a bare host name."""
    return "://" in text or is_file_url(text)


def split_urls(text: str, is_postgresql: SchemeTest = lambda _: False) -> list[str]:
    """Split a `;`-separated list of URLs and host names.

    A `;` inside a password or a `file:` path is not a separator. Kombu's `minibroker+file:` URL is
    returned as the equivalent `file:` URL. `is_postgresql` is as for `read_url`.
    """
    found: list[str] = []
    for piece in map(from_kombu_url, _pieces(text)):
        at = len(piece) if is_file_url(piece) else piece.rfind("@") + 1
        if "?" in piece and is_postgresql(piece.partition("://")[0].lstrip().lower()):
            at = len(piece)  # libpq's parameters may contain `;`
        first, *others = piece[at:].split(";")
        if "?" in first and any(re.match(r"[\w.-]+=", each) for each in others):
            # As a failover host, a secret would appear in errors and in DNS queries.
            raise ValueError("separate a URL's parameters with '&': a ';' starts another URL")
        found += [piece[:at] + first, *others]
    return [each for each in found if each.strip(" ;")] or [text]


def _pieces(text: str) -> Iterator[str]:
    """Split a string at each `;` that is followed by a scheme or by another `user:password@`."""
    for piece in _URL_SEPARATOR.split(text):
        if not is_file_url(piece):
            while (found := _LOGIN_SEPARATOR.search(piece)) is not None:
                yield piece[: found.end(1)]
                piece = piece[found.end() :]  # noqa: PLW2901 -- continue with the remainder
        yield piece


def read_url(url: str, is_postgresql: SchemeTest = lambda _: False) -> BrokerURL:
    """Parse a broker URL of any scheme other than `file:`.

    libpq's rules apply if `is_postgresql` returns true for the scheme.

    Raises:
        ValueError: The URL is invalid. The message explains how to correct it and never includes
            text that might be a password.
    """
    scheme, colon, rest = url.strip().partition("://")
    if not colon or not _SCHEME.fullmatch(scheme):
        raise ValueError(f"a broker URL must have the form {URL_FORMAT}, such as amqp://localhost")
    scheme = scheme.lower()
    for character in "\r\n\t":  # Left over if part of the URL was read from a file.
        rest = rest.replace(character, "")
    is_libpq = is_postgresql(scheme)
    authority, path = _split_authority(scheme, rest, is_libpq)
    login, _, host_and_port = authority.rpartition("@")
    user, _, password = login.partition(":")
    host, port = _parse_host(scheme, host_and_port)
    path, query = _split_query(scheme, path, is_libpq and scheme in LIBPQ_SCHEMES)
    return BrokerURL(
        scheme,
        _unescape(user, "user name") or None,
        _unescape(password, "password") or None,
        host,
        port,
        _unescape(path, "path"),
        query,
    )


def _split_authority(scheme: str, rest: str, is_libpq: bool) -> tuple[str, str]:
    """Split the text after `://` into the authority (user, password and host) and the remainder."""
    authority, path = _split_at(
        r"/|\?[\w.-]+=" if scheme in HOSTLESS_SCHEMES else r"[/?#]", rest, 0
    )
    if "@" not in path or not authority or (scheme in HOSTLESS_SCHEMES and ":" not in authority):
        return authority, path
    is_in_query = (is_libpq or has_own_query(scheme)) and _PARAMETER.match(path)
    if is_in_query or _UNAMBIGUOUS_HOST.fullmatch(authority):
        return authority, path
    last = rest.rindex("@")
    # libpq allows `?` and `#` in a password.
    if scheme in BASE64_PASSWORD_SCHEMES or (is_libpq and "/" not in rest[:last]):
        return _split_at(r"[/?#]", rest, last)
    unescaped = [each for each in ESCAPES if each in rest[:last]]
    written = " and ".join(f"{ESCAPES[each]} for {each!r}" for each in unescaped)
    raise ValueError(
        f"this {scheme}:// URL has {' and '.join(map(repr, unescaped))} before an '@': in a user "
        f"name or password, write {written} (use urllib.parse.quote(password, safe='')); in a "
        "virtual host, write %40 for '@'"
    )


def _split_at(pattern: str, text: str, start: int) -> tuple[str, str]:
    found = re.compile(pattern).search(text, start)
    end = len(text) if found is None else found.start()
    return text[:end], text[end:]


def _parse_host(scheme: str, host_and_port: str) -> tuple[str, int | None]:
    if "," in host_and_port:
        return host_and_port, None
    if host_and_port.startswith("["):
        host, _, port = host_and_port[1:].partition("]")
        port = port.removeprefix(":")
    else:
        host, _, port = host_and_port.partition(":")
    if port and not (port.isascii() and port.isdecimal() and int(port) < 1 << 16):
        raise ValueError(
            f"this {scheme}:// URL has an invalid port (expected 0 to 65535): use the form "
            f"{URL_FORMAT}, with %2F, %3F and %23 for '/', '?' and '#' in the password"
        )
    return _unescape(host, "host"), int(port) if port else None


def _split_query(scheme: str, path: str, keeps_plus: bool) -> tuple[str, list[tuple[str, str]]]:
    """Split off the query string, and return the path and the (name, value) pairs."""
    plain, _, query = path.partition("?")
    if scheme in HOSTLESS_SCHEMES and "=" not in query:
        return path, []
    if path.startswith("#"):
        raise ValueError(
            f"this {scheme}:// URL has a '#' after its host: use the form {URL_FORMAT}"
        )
    if any(each and "=" not in each for each in query.split("&")):
        raise ValueError(
            f"this {scheme}:// URL has no name=value after its '?': in a virtual host, write "
            "%3F for '?'"
        )
    if keeps_plus:  # libpq does not decode `+`, which would be invalid in `-c+name`
        query = re.sub(r"(?<!-c)\+(?!-c)", "%2B", query)
    return plain, parse_qsl(query)


def _unescape(text: str, label: str) -> str:
    found = unquote(text)
    if found.count(_REPLACEMENT_CHARACTER) > text.count(_REPLACEMENT_CHARACTER):
        raise ValueError(
            f"the {label} of a broker URL has a percent escape that is not valid UTF-8: write "
            "%25 for a literal '%' and, for example, %C3%A4 for 'ä'"
        )
    return found


def write_url(  # noqa: PLR0913 -- one parameter per URL part
    scheme: str,
    host: str,
    port: int | None,
    vhost: str,
    user: str | None = None,
    password: str = "",
    query: str = "",
) -> str:
    """Build a URL that `read_url` parses back into these parts.

    `password` (or its redacted placeholder) and `query` are inserted verbatim, so they must already
    be escaped.
    """
    login = ""
    if user or password:
        login = (
            quote(user or "", safe="*" if user == "**" else "")
            + (f":{password}" if password else "")
            + "@"
        )
    if "," not in host:
        host = f"[{host}]" if ":" in host else quote(host, safe="")
    where = f"{host}:{port}" if port else host
    return f"{scheme}://{login}{where}/{quote(vhost, safe='/')}{f'?{query}' if query else ''}"
