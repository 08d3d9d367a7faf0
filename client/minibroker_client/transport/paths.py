"""Data directory paths in `file:` URLs. The parser is in `minibroker.common.file_urls`."""

from __future__ import annotations

import os
import re
from pathlib import Path

from minibroker.common.advice import warn_user
from minibroker.common.file_urls import absolute_path, file_url, parse_file_url

__all__ = ["absolute_path", "file_url", "parse_file_url", "warn_if_truncated_path_has_data"]


def warn_if_truncated_path_has_data(path: str) -> None:
    """Warn if `path` is new but its prefix up to `#`, `?` or `;` is an existing data directory.

    Early versions truncated URLs at those characters, so messages may be stored there.
    """
    shorter = re.split("[#?;]", path, maxsplit=1)[0].rstrip("/")
    if shorter in {"", path} or os.path.lexists(path) or not any(Path(shorter).glob("*.segment")):
        return
    warn_user(
        f"{path!r} is a new, empty data directory. Early versions truncated this URL at the "
        f"first '#', '?' or ';', so its messages are in {file_url(shorter)}"
    )
