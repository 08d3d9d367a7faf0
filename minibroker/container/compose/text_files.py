"""Reads a project's text files, and names them in messages."""

from __future__ import annotations

from pathlib import Path

from ...common.userfiles import read_bytes
from ...node.option_error import OptionError

MAX_LENGTH = 1 << 20
"""Maximum size of a file, in bytes."""


def shown(path: Path) -> str:
    """Return a path for a message, relative to the working directory if it is below that."""
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


def read_file(path: Path) -> bytes:
    """Return the content of a file. Raises `OptionError`."""
    try:
        data = read_bytes(path)
    except OSError as error:
        raise OptionError(f"{shown(path)} cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise OptionError(f"{shown(path)}: {error}") from None
    if len(data) > MAX_LENGTH:
        raise OptionError(f"{shown(path)} is larger than the limit of {MAX_LENGTH >> 20} MiB")
    return data
