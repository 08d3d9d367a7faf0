"""Keeps a client on one data directory while the process changes its current directory."""

from __future__ import annotations

from collections.abc import Sequence

from minibroker.common.file_urls import absolute_file_url
from minibroker.common.signals import suppress_errors

from ...settings.parameters import destinations
from ..sessions.destination import Url


class PinnedUrl:
    """A client's URL with absolute paths, from its first use until it is closed."""

    def __init__(self) -> None:
        self._pinned: tuple[Url, Url] | None = None

    def resolve(self, url: Url) -> Url:
        """Return the same absolute URL as before, unless the client's `url` has been replaced."""
        pinned = self._pinned
        if pinned is None or pinned[0] is not url:
            self._pinned = pinned = url, _with_absolute_paths(url)
        return pinned[1]

    def release(self) -> None:
        """Let the next use resolve the URL again."""
        self._pinned = None


def _with_absolute_paths(url: Url) -> Url:
    if isinstance(url, str | Sequence):
        with suppress_errors(OSError, TypeError, ValueError):  # connecting reports the error
            return [absolute_file_url(each) for each in destinations(url)[0]] or url
    return url
