"""`unittest` base classes that create a broker for each test and close it afterward."""

from __future__ import annotations

import unittest
from collections.abc import Callable, Mapping
from typing import Any, ClassVar

from minibroker_client import Connection

from ..clock import ManualClock
from ..common.advice import warn_at
from .consumers import Consumers
from .kit_broker import AMQP_PORT, TestBroker
from .kit_vhost import fail_for
from .patches.addresses import guarded


class BrokerTestCase(unittest.TestCase):
    """A `unittest.TestCase` that provides a separate `TestBroker` for each test.

    The broker is created on first use. To configure it for all tests of a class, set the class
    attribute `broker_settings` to a mapping of `TestBroker` arguments.
    """

    broker_settings: ClassVar[Mapping[str, Any]] = {}
    _broker: TestBroker | None = None
    _consumers: Consumers | None = None

    def run(self, result: unittest.TestResult | None = None) -> unittest.TestResult | None:
        """Run the test, and fail it if it connects to `localhost:5672` without a redirect.

        Args:
            result: Collects the outcome, as for `unittest.TestCase.run`.

        Returns:
            The result.
        """
        with guarded(AMQP_PORT) as attempts:
            self.addCleanup(lambda: fail_for(attempts[:1]))
            return super().run(result)

    @property
    def broker(self) -> TestBroker:
        """The in-memory `TestBroker` of this test."""
        if self._broker is None:
            self._broker = self.enterContext(TestBroker(**self.broker_settings))
            self.addCleanup(setattr, self, "_broker", None)
        return self._broker

    @property
    def broker_url(self) -> str:
        """The broker's AMQP URL, on a free port of 127.0.0.1."""
        return self.broker.url

    @property
    def broker_clock(self) -> ManualClock:
        """The broker's `ManualClock`, which only moves when the test advances it.

        Raises `ValueError` if `broker_settings` specifies another kind of clock; use `broker.clock`
        in that case.
        """
        clock = self.broker.clock
        if not isinstance(clock, ManualClock):
            raise ValueError(
                f"broker_clock requires a ManualClock, but this test's broker uses {clock!r}"
            )
        return clock

    def broker_connection(self) -> Connection:
        """Open an in-process `minibroker_client` connection that is closed after the test.

        Returns:
            The new connection.
        """
        connection = Connection(self.broker)
        self.addCleanup(connection.close)
        return connection

    @property
    def broker_consumer(self) -> Consumers:
        """A callable that runs a consumer in a thread until the test ends:
        `self.broker_consumer(work, url)`.
        """
        if self._consumers is None:
            self._consumers = self.enterContext(self.broker.consumers())
            self.addCleanup(setattr, self, "_consumers", None)
        return self._consumers


class AsyncBrokerTestCase(BrokerTestCase, unittest.IsolatedAsyncioTestCase):
    """A `BrokerTestCase` whose test methods can be coroutines."""


def warn_about_ignored_options(
    case: type[BrokerTestCase], get_option: Callable[[str], object], file: str
) -> None:
    """Warn about each pytest command-line option that does not reach a test case's broker."""
    for name in ("profile", "clock", "strict", "lint", "real"):
        option = f"--minibroker-{name}"
        if not get_option(option) or name in case.broker_settings:
            continue
        remedy = "" if name in {"lint", "real"} else f"set {name!r} in broker_settings, or "
        text = f"{option} has no effect on {case.__name__}, which creates its own TestBroker"
        warn_at(f"{text}: {remedy}use the `broker` fixture", (file, 1))
