"""Refuses the application's publishes while a backend's settings would lose confirmed messages."""

from __future__ import annotations

import math
import time

from minibroker.errors import PublisherRefused

from ...remote.driver import SupportsPublishCheck
from .calls import DriverCalls

CHECK_INTERVAL = 5.0
"""Seconds for which a check that has passed stays valid."""


class PublishCheck:
    """The result of a connection's latest check. The connection's lock protects it."""

    def __init__(self, calls: DriverCalls) -> None:
        self._calls = calls
        self._driver = calls.driver if isinstance(calls.driver, SupportsPublishCheck) else None
        self._valid_until = -math.inf

    def is_due(self) -> bool:
        """Return whether `run` must precede the next publish."""
        return self._driver is not None and time.monotonic() >= self._valid_until

    def run(self) -> None:
        """Raise `PublisherRefused` if the backend is unsafe. A refusal is never cached."""
        assert self._driver is not None
        if reason := self._calls.call(self._driver.publish_obstacle):
            raise PublisherRefused(reason)
        self._valid_until = time.monotonic() + CHECK_INTERVAL
