"""Paths in URLs: `file:///directory`, and how else people write it. Opens nothing."""

from __future__ import annotations

import os
import re
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote

from minibroker.common.advice import warn_user
from minibroker.common.userfiles import expanded

_QUERY = re.compile(r"\?(?=$|[A-Za-z_][\w.-]*=)")
"""Where a query begins: any other `?` is part of the path."""
_DRIVE = re.compile(r"/?([A-Za-z])[:|](?=[/\\]|$)")
_WINDOWS = os.name == "nt"


def path_of(name: str) -> str:
    """The whole path, from the root on, of what may begin at home or in the current directory."""
    path = expanded(name)
    if not path or Path(path).is_absolute():
        return path
    return os.path.join(os.getcwd(), path)  # noqa: PTH109, PTH118 -- `..` stays as it is


def path_of_url(url: str, windows: bool = _WINDOWS) -> tuple[str, list[tuple[str, str]]]:
    """The directory of a `file:` URL, and what follows its `?` by name.

    `file:///a/b`, `file:/a/b` and `file://localhost/a/b` are the same; `file:a/b` and `file:./a/b`
    begin in the current directory, `file:~/a` at home, `file:///C:/a` on a drive of Windows. `#`
    and `?` are part of the path. The directory is empty where the URL names none, or the root.

    `ValueError` for `file://a/b`, which may mean either: it says what to write.
    """
    path, *rest = _QUERY.split(url.strip("\r\n\t").lstrip()[5:], maxsplit=1)
    query = parse_qsl("".join(rest))
    if path.startswith("//"):
        path = _without_host(path[2:])
    path = unquote(path)
    if path == "/~" or path.startswith("/~/"):
        path = path[1:]
    drive = _DRIVE.match(path)
    if drive is not None and windows:
        return f"{drive[1]}:{path[drive.end() :]}", query
    if drive is not None and not path.startswith("/"):
        raise ValueError(f"file: URL of drive {drive[1]}: there are drives on Windows only")
    return path_of(path) if path.strip("/") else "", query


def _without_host(path: str) -> str:
    host, slash, rest = path.partition("/")
    if host.lower() in {"", "localhost"}:
        return slash + rest
    if host in {".", ".."} or host.startswith("~") or _DRIVE.match(path):
        return path
    raise ValueError(
        f"file://{path} names a host: a directory is written with three slashes, file:///{path}, "
        f"and one in the current directory without any, file:{path}"
    )


def file_url(path: str) -> str:
    """The URL of a directory."""
    if _WINDOWS:
        path = path.replace("\\", "/")
    return f"file://{'/' if _DRIVE.match(path) and path[0] != '/' else ''}{quote(path, safe='/:')}"


def warn_of_shorter(path: str) -> None:
    """Warn before a log is begun beside one that URLs cut off at `#`, `?` or `;` have led to."""
    shorter = re.split("[#?;]", path, maxsplit=1)[0].rstrip("/")
    if shorter in {"", path} or os.path.lexists(path) or not any(Path(shorter).glob("*.segment")):
        return
    warn_user(
        f"{path!r} is new and empty. Version 0.1.0 read its URL only up to the '#', '?' or ';': "
        f"what it kept is in {file_url(shorter)}"
    )
