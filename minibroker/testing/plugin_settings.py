"""The broker settings from pytest's markers and options, and the session-wide broker."""

from __future__ import annotations

import logging
from collections.abc import Callable
from itertools import takewhile
from typing import Any, cast

import pytest

from ..clock import ManualClock, SystemClock
from ..common.advice import warn_at
from ..common.text_values import split_commas
from ..model.profile import DEFAULT, get_profile
from .consumers.run import checked_error_types
from .kit_broker import TestBroker
from .watching.messages import PublishedMessage

BROKER_SETTINGS = (
    "profile", "clock", "memory_limit", "blocked_timeout", "data", "strict", "plugins",
)  # fmt: skip
SETTINGS = (*BROKER_SETTINGS, "expected_errors")
"""The arguments of the `broker` marker. The last one also applies on a shared broker."""
CLOCKS = ("manual", "shared", "system")


def reject_advance() -> None:
    """Raise the error for an attempt to advance the system clock."""
    raise ValueError(
        "the clock cannot be advanced with clock='system': use clock='manual' or 'shared'"
    )


def _marker_arguments(item: pytest.Item) -> dict[str, Any]:
    markers = reversed(list(item.iter_markers("broker")))  # the closest marker wins
    return {name: value for marker in markers for name, value in marker.kwargs.items()}


def location_of(item: pytest.Item) -> tuple[str, int]:
    """Return the file name and line number of a test."""
    return str(item.path), (item.location[1] or 0) + 1


def marker_settings(item: pytest.Item) -> dict[str, Any]:
    """Return the settings from a test's `broker` markers. Raises UsageError for unknown ones."""
    if any(marker.args for marker in item.iter_markers("broker")):
        raise pytest.UsageError(
            "@pytest.mark.broker only accepts keyword arguments: broker(profile='...')"
        )
    settings = _marker_arguments(item)
    for name in settings:
        if name not in SETTINGS:
            known = ", ".join(SETTINGS)
            raise pytest.UsageError(
                f"@pytest.mark.broker has no setting {name!r}; valid settings: {known}"
            )
    return settings


def expected_errors_of(item: pytest.Item) -> tuple[type[BaseException], ...]:
    """Return the exception classes that a test's `broker` marker allows."""
    return checked_error_types(_marker_arguments(item).get("expected_errors", ()))


def option_settings(config: pytest.Config, default_clock: str = "manual") -> dict[str, Any]:
    """Return the broker settings from the command line and the pytest configuration."""
    profile: str = config.getoption("--minibroker-profile") or DEFAULT
    try:
        get_profile(profile)
    except ValueError as error:
        raise pytest.UsageError(f"--minibroker-profile: {error}") from None
    clock = (
        config.getoption("--minibroker-clock") or config.getini("minibroker_clock") or default_clock
    )
    if clock not in CLOCKS:
        raise pytest.UsageError(f"minibroker_clock = {clock}: expected one of {CLOCKS}")
    return {
        "profile": profile,
        "clock": clock,
        "strict": config.getoption("--minibroker-strict") or config.getini("minibroker_strict"),
        "plugins": ini_list(config, "minibroker_plugins"),
    }


def ini_list(config: pytest.Config, name: str) -> list[str]:
    """Return the items of an ini option, which lines or commas separate."""
    return split_commas(",".join(config.getini(name)))


class SharedBroker:
    """The session-wide broker. Each pytest-xdist worker has its own.

    The broker starts on first use, so that eventlet or gevent can patch the process before then.
    """

    def __init__(self, config: pytest.Config) -> None:
        self.settings = option_settings(config)
        self.clock = ManualClock()
        self.clock._before_advance.append(self._check_advance)
        self.serves_localhost = False
        self._brokers: list[TestBroker] = []
        """The first one is used. Threads may race to create it, and a lock could be unpatched."""

    def _check_advance(self) -> None:
        if self.settings["clock"] == "system":
            reject_advance()

    @property
    def broker(self) -> TestBroker:
        """The broker, which is created on first access."""
        if not self._brokers:
            clock = SystemClock() if self.settings["clock"] == "system" else self.clock
            self._brokers.append(TestBroker(**{**self.settings, "clock": clock}))
        return self._brokers[0]

    def watch_publishes(self) -> Callable[[], list[PublishedMessage]]:
        """Return a function that lists the messages published from now on, in any virtual host."""
        start = 0
        if self._brokers:
            self.broker._parts.settler.catch_up()
            start = self.broker.recorder.last_number

        def published() -> list[PublishedMessage]:
            if not self._brokers:
                return []
            with self.broker._current():
                trails = reversed(self.broker.recorder.trails.values())
                new = takewhile(lambda each: each.number > start, trails)
                return [cast("PublishedMessage", it.published) for it in new if it.published]

        return published

    def close(self) -> None:
        """Close the broker, if it exists."""
        # pytest has removed its handlers, so Python would print a line for each open connection.
        logger, handler = logging.getLogger("minibroker.server"), logging.NullHandler()
        logger.addHandler(handler)
        try:
            while self._brokers:
                self._brokers.pop().close()
        finally:
            logger.removeHandler(handler)

    def check_markers(self, item: pytest.Item) -> None:
        """Report the settings of a `broker` marker that the test's broker does not have."""
        used = getattr(item, "funcargs", {})
        if isinstance(used.get("broker_kit", used.get("broker")), TestBroker) or not (
            self.serves_localhost or any(used.get("broker_server") is b for b in self._brokers)
        ):
            return
        given = _marker_arguments(item)
        ignored = [
            n for n in BROKER_SETTINGS if n in given and given[n] != self.settings.get(n, False)
        ]
        if "clock" in ignored:
            pytest.fail(
                f"@pytest.mark.broker(clock={given['clock']!r}) cannot change the clock of "
                f"broker_server, which is {self.settings['clock']!r} for the whole run: set "
                f"minibroker_clock = {given['clock']} in the pytest configuration, or use the "
                "broker fixture",
                pytrace=False,
            )
        if ignored:
            text = f"@pytest.mark.broker({ignored[0]}=...) does not apply to broker_server"
            warn_at(text, location_of(item))
