"""Handling of user-supplied files: `~` in paths, and the text encodings that editors produce.

All settings files are read through this module.

The downloadable `rabbitmqadmin` includes this module, so Python 3.6 must be able to import it.
"""

from __future__ import annotations

import os
import re
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE, BOM_UTF32_BE, BOM_UTF32_LE
from pathlib import Path
from stat import S_ISREG
from typing import IO, Any

MAX_SETTINGS_SIZE = 16 << 20
"""The maximum size of a settings file, in bytes."""
_READ_SIZE = 1 << 20
_COMPRESSED = (b"\x1f\x8b", b"PK\x03\x04", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd")
"""The first bytes of gzip, zip, xz and zstd files."""
_MAX_KEY_PARTS = 128
_KEY_PART = r"""(?:[\w-]++|"[^"\\\n]*+(?:\\.[^"\\\n]*+)*"|'[^'\n]*+')"""
_LONG_DOTTED_KEY = rf"(?:\.[ \t]*+{_KEY_PART}[ \t]*+){{{_MAX_KEY_PARTS}}}"
"""Matches a TOML key with too many parts. `tomllib` needs quadratic time and memory for one."""
_BOM_ENCODINGS = (
    (BOM_UTF8, "utf-8-sig"), (BOM_UTF32_LE, "utf-32"), (BOM_UTF32_BE, "utf-32"),
    (BOM_UTF16_LE, "utf-16"), (BOM_UTF16_BE, "utf-16"),
)  # fmt: skip


def expand_home(path: str) -> str:
    """Expand a leading `~` as a shell does, unless the path exists literally."""
    if not path.startswith("~") or os.path.lexists(path):
        return path
    return os.path.expanduser(path)  # noqa: PTH111 -- Path.expanduser raises without a home


def absolute_path(path: str | bytes | os.PathLike[str]) -> Path:
    """Return the path, expanded and absolute, so that it stays valid after `os.chdir`."""
    return Path(expand_home(os.fsdecode(path))).absolute()


def check_readable(path: str | os.PathLike[str], label: str) -> str:
    """Check that a file can be opened for reading, and return its expanded path.

    Raises:
        OSError: The file cannot be opened. The message includes `label` and the path.
    """
    full_path = expand_home(os.fspath(path))
    try:
        os.close(os.open(full_path, os.O_RDONLY))
    except OSError as error:
        text = f"{label} {full_path!r} cannot be read: {error.strerror}"
        raise type(error)(error.errno, text) from None
    return full_path


def read_limited(file: IO[bytes], limit: int) -> bytes:
    """Read a file to its end. Raises `ValueError` beyond `limit` bytes, as for `/dev/zero`."""
    parts, size = [], 0
    for part in iter(lambda: file.read(_READ_SIZE), b""):
        parts.append(part)
        size += len(part)
        if size > limit:
            raise ValueError(f"the file is larger than the limit of {limit >> 20} MiB")
    return b"".join(parts)


def read_text(path: str | os.PathLike[str]) -> str:
    """Read a text file, detecting its encoding with `decode_text`.

    Raises:
        OSError: The file cannot be read.
        ValueError: The encoding is not supported, or the file exceeds `MAX_SETTINGS_SIZE`.
    """
    with Path(expand_home(os.fspath(path))).open("rb") as file:
        return decode_text(read_limited(file, MAX_SETTINGS_SIZE))


def write_private(path: str, data: bytes) -> None:
    """Write a file that only its owner can read, even if the file exists.

    A device, a pipe and the file behind standard output keep their permissions.

    Raises:
        OSError: The file cannot be written, or belongs to another user.
    """
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | getattr(os, "O_BINARY", 0), 0o600)
    with os.fdopen(descriptor, "wb") as file:
        if S_ISREG(os.fstat(descriptor).st_mode):
            if hasattr(os, "fchmod") and not os.path.sameopenfile(descriptor, 1):
                os.fchmod(descriptor, 0o600)
            file.truncate()
        file.write(data)


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document. Raises `ValueError` if it is invalid or nested too deeply."""
    import tomllib  # noqa: PLC0415 -- slow to import, and most programs read no TOML

    found = re.search(_LONG_DOTTED_KEY, text)
    if found:
        line = text.count("\n", 0, found.start()) + 1
        raise ValueError(f"a name has more than {_MAX_KEY_PARTS} dotted parts (at line {line})")
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("arrays or tables are nested too deeply") from None


def check_uncompressed(data: bytes) -> None:
    """Raise `ValueError` if the data is the start of a compressed file."""
    if data.startswith(_COMPRESSED):
        raise ValueError("the file is compressed: decompress it first")


def decode_text(data: bytes) -> str:
    """Decode a text file's contents, and normalize line endings to LF.

    Supports UTF-8 and UTF-16 with or without a byte-order mark, and UTF-32 with one.

    Raises:
        ValueError: The data is compressed or has another encoding. The message says how to fix it.
    """
    check_uncompressed(data)
    encoding = next((name for mark, name in _BOM_ENCODINGS if data.startswith(mark)), None)
    if encoding is None:
        # A settings file starts with an ASCII character, which has a zero byte in UTF-16.
        encoding = {b"\0": "utf-16-be"}.get(data[:1]) or {b"\0": "utf-16-le"}.get(data[1:2])
    try:
        text = data.decode(encoding or "utf-8")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        wanted = (encoding or "utf-8").removesuffix("-sig").upper()
        raise ValueError(f"line {line} is not valid {wanted}: save the file as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")
