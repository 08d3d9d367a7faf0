"""The Kombu version whose API the client implements, for programs that check it."""

from __future__ import annotations

from typing import NamedTuple


class version_info_t(NamedTuple):  # noqa: N801 -- Kombu's name
    """A version number as a named tuple, in the same form as `sys.version_info`."""

    major: int
    minor: int
    micro: int
    releaselevel: str
    serial: str


VERSION = version_info_t(5, 7, 0, "", "")
"""The Kombu version whose API the client implements."""
