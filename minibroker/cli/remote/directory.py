"""HTTP connections to the broker of a data directory, for `--url file:///dir`."""

from __future__ import annotations

from http.client import HTTPConnection
from pathlib import Path

from minibroker_client.settings.paths import parse_file_url

from ...common.directory_options import DirectoryOptions
from ...shared import files
from ...shared.connecting import connect_with
from ...storage.segments.lock import LOCK_FILE
from ...storage.segments.segment import is_segment


class DataDirectory:
    """The data directory that a `file:` URL names. Its broker is started if none is running.

    With `initialize`, an empty directory is accepted too. A missing directory is never created,
    because its path is probably mistyped.
    """

    def __init__(self, url: str, initialize: bool) -> None:
        """Parse the URL. Raises `ValueError` if it is invalid."""
        self.path, query = parse_file_url(url)
        if not self.path:
            raise ValueError("a file: URL requires a directory, as in file:///var/lib/app/queue")
        # The application's own URL may be given, and its clients may join a broker started here.
        self._options = DirectoryOptions.from_mapping(dict(query))
        self._initialize = initialize

    def connect(self, timeout: float | None) -> HTTPConnection:
        """Open a connection to the broker's HTTP API.

        Raises:
            NotADirectoryError: The path is not a data directory.
            LogError: The directory is locked or corrupt.
            OSError: The directory is not writable, or the broker did not respond.
            ValueError: An option in the URL is invalid.
        """
        self._ensure_exists()
        connection = HTTPConnection("localhost")
        connection.sock = connect_with(self.path, "http", self._options, timeout)
        return connection

    def _ensure_exists(self) -> None:
        path = Path(self.path)
        if not path.is_dir():
            raise NotADirectoryError("not a directory" if path.exists() else "no such directory")
        entries = list(path.iterdir())
        if not entries and not self._initialize:
            raise NotADirectoryError("the directory is empty; `minibroker declare` initializes it")
        names = {each.name for each in entries if each.is_file()}
        if entries and not (names & {LOCK_FILE, files.LOCK_FILE} or any(map(is_segment, names))):
            raise NotADirectoryError("not a data directory: it contains no log segments")
