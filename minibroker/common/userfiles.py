"""Files that people name and write: paths with `~`, and texts in what their editors save.

Whatever reads a settings file reads it here.
"""

from __future__ import annotations

import os
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE, BOM_UTF32_BE, BOM_UTF32_LE
from pathlib import Path

_MARKED = (
    (BOM_UTF8, "utf-8-sig"), (BOM_UTF32_LE, "utf-32"), (BOM_UTF32_BE, "utf-32"),
    (BOM_UTF16_LE, "utf-16"), (BOM_UTF16_BE, "utf-16"),
)  # fmt: skip


def expanded(path: str) -> str:
    """The path with the home directory for a `~` in front, as a shell has it.

    A path that is there as it stands is meant as it stands.
    """
    if not path.startswith("~") or os.path.lexists(path):
        return path
    return os.path.expanduser(path)  # noqa: PTH111 -- that of Path raises where there is no home


def absolute(path: str | bytes | os.PathLike[str]) -> Path:
    """The path, expanded, so that it means the same after the process has changed its directory."""
    return Path(expanded(os.fsdecode(path))).absolute()


def readable(path: str | os.PathLike[str], what: str) -> str:
    """The path, expanded, of a file that can be read. `OSError` names it and `what` it is."""
    place = expanded(os.fspath(path))
    try:
        os.close(os.open(place, os.O_RDONLY))
    except OSError as error:
        text = f"{what} {place!r} cannot be read: {error.strerror}"
        raise type(error)(error.errno, text) from None
    return place


def read_text(path: str | os.PathLike[str]) -> str:
    """The text of a file, decoded as by `decoded`. Raises `OSError`, too."""
    return decoded(Path(expanded(os.fspath(path))).read_bytes())


def decoded(data: bytes) -> str:
    """UTF-8 or UTF-16, with a byte-order mark or without, or UTF-32 with one; lines end with LF.

    `ValueError` says what to do with any other encoding.
    """
    encoding = next((name for mark, name in _MARKED if data.startswith(mark)), None)
    if encoding is None:
        # In UTF-16 the first character of a settings file, which is ASCII, has a byte 0.
        encoding = {b"\0": "utf-16-be"}.get(data[:1]) or {b"\0": "utf-16-le"}.get(data[1:2])
    try:
        text = data.decode(encoding or "utf-8")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        wanted = (encoding or "utf-8").removesuffix("-sig").upper()
        raise ValueError(f"line {line} is not in {wanted}: save the file as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")
