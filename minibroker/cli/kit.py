"""`minibroker serve --test`: a broker of the test kit, its directory, its clock, and its endpoint.

A broker that is not for tests imports nothing of this.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ..clock import Clock, ManualClock, SystemClock
from ..management.refusals import Refused
from ..server import Server
from ..server.settings import OptionError, profile_of
from ..testing import TestBroker
from ..testing.control import BorrowedServer, Endpoint, HttpError, Target, serve_control
from ..testing.waiting.heartbeats import keep_beating

MARK = "minibroker-test.json"


class KitData:
    """The file that marks a data directory as one for tests, and keeps the time of its clock.

    A test deletes everything, and has a time of its own: a directory that has something in it, and
    no mark, is somebody's real one. Raises OptionError for such a one.
    """

    def __init__(self, directory: str) -> None:
        self._mark = Path(directory) / MARK
        self.time: int | None = None
        """Where the clock stopped in the run before, milliseconds since the epoch."""
        try:
            self.time = _time(self._mark.read_text(encoding="utf-8"))
        except FileNotFoundError:
            if Path(directory).is_dir() and any(Path(directory).iterdir()):
                raise OptionError(
                    f"--data {directory}: what is there was not made with --test, and a test may "
                    "delete it: take another directory"
                ) from None
        except OSError as error:
            raise OptionError(
                f"--data {directory} cannot be used: {error.strerror or error}"
            ) from None

    def keep(self, time: int) -> None:
        """The clock stands here now. Raises OSError."""
        early = self._mark.with_name(f"{MARK}.{os.getpid()}")
        early.write_text(json.dumps({"now": time}) + "\n", encoding="utf-8")
        early.replace(self._mark)


def _time(said: str) -> int | None:
    try:
        time = json.loads(said)["now"]
    except (ValueError, KeyError, TypeError):
        return None
    return time if isinstance(time, int) else None


class BrokerUnderTest:
    """A broker for tests, as the options want it.

    Raises OptionError for a directory that no test made; otherwise as `TestBroker`.
    """

    patience = 0.1
    """Seconds that clients have to answer at the end: those of a test are often gone, or stuck."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values
        self._data = None if values["data"] is None else KitData(values["data"])
        clock = self._clock()
        self.broker = TestBroker(
            clock=clock,
            profile=profile_of(values),
            memory_limit=values["memory-limit"],
            data=values["data"],
        )
        if self._data is not None:
            self._data.keep(clock.now())

    def _clock(self) -> Clock:
        if self._values["clock"] == "system":
            return SystemClock()
        stopped = None if self._data is None else self._data.time
        return ManualClock() if stopped is None else ManualClock(stopped)

    def control(self, method: str, path: str, fields: dict[str, object]) -> object:
        """Do what a route of the endpoint says, for the page."""
        try:
            return self._endpoint.answer(method, path, fields)
        except HttpError as error:
            raise Refused(error.status, "bad_request", str(error)) from None

    def open_control(self, server: Server) -> Endpoint:
        """Open the endpoint. Called in the loop of the server. Raises OptionError."""
        borrowed = BorrowedServer(server)
        self.broker.hosted.append(borrowed)
        keep_beating(server)
        moved = None if self._data is None else self._data.keep
        target = Target(self.broker, borrowed, self._values["vhost"], moved)
        host, port = self._values["control"]
        try:
            self._endpoint = serve_control(target, host, port)
            return self._endpoint
        except OSError as error:
            raise OptionError(
                f"--control {host}:{port}: cannot listen there: {error.strerror or error}"
            ) from None
