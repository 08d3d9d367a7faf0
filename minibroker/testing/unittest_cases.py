"""The test kit for `unittest`: a broker for each test, closed behind it."""

from __future__ import annotations

import unittest
from collections.abc import Mapping
from typing import Any, ClassVar

from minibroker_client import Connection

from ..clock import ManualClock
from .consumers import Consumers
from .kit_broker import TestBroker


class BrokerTestCase(unittest.TestCase):
    """A `unittest.TestCase` with `self.broker`, `self.broker_url`, `self.broker_clock` and
    `self.broker_consumer`.

    The broker is made when it is first used. `broker_settings` are arguments of `TestBroker`, for
    all tests of the class.
    """

    broker_settings: ClassVar[Mapping[str, Any]] = {}
    _broker: TestBroker | None = None
    _consumers: Consumers | None = None

    @property
    def broker(self) -> TestBroker:
        """The broker of this test, in memory; see `TestBroker`."""
        if self._broker is None:
            self._broker = self.enterContext(TestBroker(**self.broker_settings))
            self.addCleanup(setattr, self, "_broker", None)
        return self._broker

    @property
    def broker_url(self) -> str:
        """Its AMQP URL, on a free port of 127.0.0.1."""
        return self.broker.url

    @property
    def broker_clock(self) -> ManualClock:
        """Its clock, which stands still until the test moves it.

        Raises ValueError where `broker_settings` has another kind of clock: see `broker.clock`.
        """
        clock = self.broker.clock
        if not isinstance(clock, ManualClock):
            raise ValueError(f"the clock of this test is {clock!r}, which no test moves")
        return clock

    def broker_connection(self) -> Connection:
        """A new connection of `minibroker_client` in this process, closed behind the test."""
        connection = Connection(self.broker)
        self.addCleanup(connection.close)
        return connection

    @property
    def broker_consumer(self) -> Consumers:
        """Runs a consumer in a thread until the test ends: `self.broker_consumer(work, url)`."""
        if self._consumers is None:
            self._consumers = self.enterContext(self.broker.consumers())
            self.addCleanup(setattr, self, "_consumers", None)
        return self._consumers


class AsyncBrokerTestCase(BrokerTestCase, unittest.IsolatedAsyncioTestCase):
    """A `BrokerTestCase` whose tests are coroutines."""
