"""`minibroker serve --test`: a test kit broker, its data directory, clock and control endpoint.

This module is imported only with `--test`.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

from ..clock import Clock, ManualClock, SystemClock
from ..management.errors import ApiError
from ..server import Server
from ..testing import TestBroker
from ..testing.control import BorrowedServer, Endpoint, HttpError, Target, serve_control
from ..testing.waiting.heartbeats import send_heartbeats
from .config import ServeConfig
from .option_error import OptionError

MARKER_FILE = "minibroker-test.json"


class DataDirectoryMarker:
    """The file that marks a data directory as disposable and stores the test clock's time.

    A test may delete everything in the broker and runs on its own clock. A non-empty directory
    without the marker is therefore treated as real data, and the constructor raises `OptionError`.
    """

    def __init__(self, directory: str) -> None:
        self._path = Path(directory) / MARKER_FILE
        self.time: int | None = None
        """The clock's time at the end of the previous run, in milliseconds since the epoch."""
        try:
            self.time = _parse_time(self._path.read_text(encoding="utf-8"))
        except FileNotFoundError:
            if Path(directory).is_dir() and any(Path(directory).iterdir()):
                raise OptionError(
                    f"--data {directory}: the directory contains data that was not created "
                    "with --test, and a test could delete it; use another directory"
                ) from None
        except OSError as error:
            raise OptionError(
                f"--data {directory} cannot be used: {error.strerror or error}"
            ) from None

    def save_time(self, time: int) -> None:
        """Write the clock's current time to the marker file atomically. Raises `OSError`."""
        temporary = self._path.with_name(f"{MARKER_FILE}.{os.getpid()}")
        temporary.write_text(json.dumps({"now": time}) + "\n", encoding="utf-8")
        temporary.replace(self._path)


def _parse_time(content: str) -> int | None:
    try:
        time = json.loads(content)["now"]
    except ValueError, KeyError, TypeError:
        return None
    return time if isinstance(time, int) else None


class BrokerUnderTest:
    """A `TestBroker` configured from the `serve` options.

    The constructor raises `OptionError` if the data directory was not created with `--test`, and
    any error that `TestBroker` raises.
    """

    close_timeout = 0.1
    """Seconds that clients get to respond at shutdown; a test's clients are often gone or stuck."""

    def __init__(
        self, config: ServeConfig, memory_limit: int | None = None, clock: Clock | None = None
    ) -> None:
        self._config = config
        self._data = None if config.data is None else DataDirectoryMarker(config.data)
        clock = clock or self._clock()
        self.broker = TestBroker(
            clock=clock,
            profile=config.profile,
            memory_limit=memory_limit,
            data=config.data,
        )
        self.broker._handlers.is_enabled = False
        if self._data is not None:
            self._data.save_time(clock.now())

    def _clock(self) -> Clock:
        if self._config.clock == "system":
            return SystemClock()
        stopped = None if self._data is None else self._data.time
        return ManualClock() if stopped is None else ManualClock(stopped)

    def control(self, method: str, path: str, fields: dict[str, object]) -> object:
        """Forward a request from the web UI to the control endpoint and return its response."""
        try:
            return self._endpoint.handler(method, path, fields)
        except HttpError as error:
            raise ApiError(error.status, "bad_request", str(error)) from None

    def open_control(self, server: Server) -> Endpoint:
        """Open the control endpoint. Call in the server's event loop. Raises `OptionError`."""
        borrowed = BorrowedServer(server)
        self.broker._hosted.append(borrowed)
        send_heartbeats(server)
        on_clock_moved = None if self._data is None else self._data.save_time
        target = Target(self.broker, borrowed, self._config.vhost, on_clock_moved)
        assert self._config.control is not None
        host, port = self._config.control
        try:
            self._endpoint = serve_control(target, host, port)
            return self._endpoint
        except OSError as error:
            raise OptionError(
                f"--control: cannot listen on {host}:{port}: {error.strerror or error}"
            ) from None
