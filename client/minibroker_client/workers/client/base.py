"""The settings that the blocking and the asyncio job client share."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from minibroker.common.file_urls import absolute_file_url
from minibroker.common.signals import suppress_errors

from ...settings.parameters import destinations
from ..sessions.destination import ConnectionOptions, Url, check_names


class BaseJobClient:
    """The URL and the options of a job client."""

    def __init__(
        self, url: Url, raises: Iterable[type[Exception]], connection_options: ConnectionOptions
    ) -> None:
        check_names(self, BaseJobClient.__init__, connection_options)
        self.url = url
        """The broker to connect to. A test can replace it while the client is not connected."""
        self._raises = {each.__name__: each for each in raises}
        self._options = connection_options
        self._pinned: tuple[Url, Url] | None = None
        """The given URL and its absolute form, from the client's first use until it is closed."""

    def _pin_url(self) -> Url:
        """Return `url` with absolute paths, which survive a change of the current directory."""
        url, pinned = self.url, self._pinned
        if pinned is None or pinned[0] is not url:
            self._pinned = pinned = url, _with_absolute_paths(url)
        return pinned[1]

    def _unpin_url(self) -> None:
        self._pinned = None


def _with_absolute_paths(url: Url) -> Url:
    if isinstance(url, str | Sequence):
        with suppress_errors(OSError, TypeError, ValueError):  # connecting reports the error
            return [absolute_file_url(each) for each in destinations(url)[0]] or url
    return url
