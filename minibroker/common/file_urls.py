"""Conversion between `file:` URLs, in their various spellings, and directory paths."""

from __future__ import annotations

import os
import re
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote, urlencode

from .userfiles import expand_home

_QUERY = re.compile(r"\?(?=$|[A-Za-z_][\w.-]*=)")
"""The start of a query string. Any other `?` is part of the path."""
_URL = re.compile(r"\s*(?:(?:minibroker\+)?file:|(?P<other>[a-z][a-z0-9+.-]+)://)", re.IGNORECASE)
"""The start of a URL. A single letter is a Windows drive, not a scheme."""
_DRIVE = re.compile(r"/?([A-Za-z])[:|](?=[/\\]|$)")
_WINDOWS = os.name == "nt"


def absolute_path(name: str) -> str:
    """Expand `~` and make a path absolute, relative to the current directory."""
    path = expand_home(name)
    if not path or Path(path).is_absolute():
        return path
    return os.path.join(os.getcwd(), path)  # noqa: PTH109, PTH118 -- `..` must be preserved


def is_file_url(text: str) -> bool:
    """Return whether a string has the scheme `file:`, in any letter case."""
    return text.lstrip()[:5].lower() == "file:"


def absolute_file_url(url: str) -> str:
    """Make the path of a `file:` URL absolute. Others are unchanged. Raises `ValueError`."""
    if not is_file_url(url):
        return url
    directory, query = parse_file_url(url)
    return f"{file_url(directory)}?{urlencode(query)}" if directory else url


def from_kombu_url(url: str) -> str:
    """Convert Kombu's `minibroker+file:` URL to a shared `file:` URL. Others are unchanged."""
    if not url.lstrip().lower().startswith("minibroker+file:"):
        return url
    path, *query = _QUERY.split(url.partition("+")[2].rstrip("\r\n\t"), maxsplit=1)
    others = [each for each in "".join(query).split("&") if each and not each.startswith("shared=")]
    return "&".join([f"{path}?shared=true", *others])


def directory_of(path_or_url: str) -> str:
    """Return the directory that a command's argument names: a path, or a client's `file:` URL.

    Raises:
        ValueError: The URL is invalid or ambiguous, has no path, or has another scheme.
    """
    return _parse_location(path_or_url)[0]


def data_directory(path_or_url: str) -> str:
    """Return the directory that a broker is to use, from a path or a `file:` URL.

    Raises:
        ValueError: The URL is invalid or ambiguous, has no path, has another scheme, or has an
            option that would have no effect.
    """
    directory, query = _parse_location(path_or_url)
    if ignored := [name for name, _ in query if name != "shared"]:
        raise ValueError(
            f"only the path of {path_or_url} is used: remove {', '.join(ignored)} from the URL, "
            "and give it to the broker as an argument or option"
        )
    return directory


def _parse_location(text: str) -> tuple[str, list[tuple[str, str]]]:
    url = _URL.match(text)
    if url is None:
        return expand_home(text), []
    if os.path.lexists(text):  # choosing either meaning could hide the messages of the other
        raise ValueError(
            f"{text} is both a URL and the name of {os.path.normpath(absolute_path(text))}: write "
            f"./{text} to use that directory, or move it away to use the URL"
        )
    if url["other"]:
        raise ValueError(
            f"{url['other']}:// URLs are not supported for a data directory: "
            "use a local path or a file: URL"
        )
    directory, query = parse_file_url(from_kombu_url(text))
    if not directory:
        raise ValueError(f"{text} does not name a directory")
    return directory, query


def parse_file_url(url: str, windows: bool = _WINDOWS) -> tuple[str, list[tuple[str, str]]]:
    """Parse a `file:` URL into an absolute directory and a list of query parameters.

    `file:///a/b`, `file:/a/b` and `file://localhost/a/b` are equivalent. `file:a/b` and
    `file:./a/b` are relative to the current directory, `file:~/a` is in the home directory, and
    `file:///C:/a` is on a Windows drive. `#` is part of the path, and so is a `?` that does not
    start a query string. The directory is empty if the URL has no path or names the root.

    Raises:
        ValueError: The URL is ambiguous, like `file://a/b`, is not UTF-8, or names a drive outside
            Windows.
    """
    path, *rest = _QUERY.split(url.strip("\r\n\t").lstrip()[5:], maxsplit=1)
    query = parse_qsl("".join(rest))
    if path.startswith("//"):
        path = _without_host(path[2:])
    path = _decode_path(path)
    if path == "/~" or path.startswith("/~/"):
        path = path[1:]
    drive = _DRIVE.match(path)
    if drive is not None and windows:
        return f"{drive[1]}:{path[drive.end() :]}", query
    if drive is not None and not path.startswith("/"):
        raise ValueError(
            f"the file: URL names drive {drive[1]}, but drive letters are supported only on Windows"
        )
    return absolute_path(path) if path.strip("/") else "", query


def _decode_path(path: str) -> str:
    try:
        return unquote(path, errors="strict")
    except UnicodeDecodeError:
        replaced = quote(unquote(path), safe="/:")
        raise ValueError(
            f"the path {path} in a file: URL is not UTF-8; choose another directory, or write "
            f"{replaced} if an earlier release has stored messages for this URL"
        ) from None


def _without_host(path: str) -> str:
    host, slash, rest = path.partition("/")
    if host.lower() in {"", "localhost"}:
        return slash + rest
    if host in {".", ".."} or host.startswith("~") or _DRIVE.match(path):
        return path
    raise ValueError(
        f"file://{path} names a host: use file:///{path} for an absolute path, or file:{path} "
        "for a path in the current directory"
    )


def file_url(path: str) -> str:
    """Return the `file:` URL of a directory."""
    if _WINDOWS:
        path = path.replace("\\", "/")
    return f"file://{'/' if _DRIVE.match(path) and path[0] != '/' else ''}{quote(path, safe='/:')}"
