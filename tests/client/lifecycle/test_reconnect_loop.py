"""The reconnect loop and its back-off, on an injected clock."""

from __future__ import annotations

from itertools import islice
from math import inf

import pytest

from minibroker_client.exceptions import ConnectionLost
from minibroker_client.lifecycle.reconnect import (
    MIN_ATTEMPT_TIMEOUT,
    Backoff,
    Connector,
    Outage,
    intervals,
    reconnect,
)
from minibroker_client.settings.records import RetrySettings, Settings
from minibroker_client.transport.steps import run


class Network:
    """URLs that refuse the first `failures` attempts. A frozen URL uses up the whole timeout."""

    def __init__(self, urls=1, failures=inf, frozen=False, closed_at=inf):
        self.urls, self.failures, self.frozen, self.closed_at = urls, failures, frozen, closed_at
        self.now = self.url = 0
        self.attempts = []
        """The time and the URL of each attempt."""
        self.timeouts = []
        self.errors = []
        """The errors of the first attempts. Later attempts raise `OSError`."""

    def attempt(self, timeout):
        self.attempts.append((self.now, self.url))
        self.timeouts.append(timeout)
        assert len(self.attempts) < 100
        if len(self.attempts) <= self.failures:
            self.now += timeout if self.frozen else 0
            raise self.errors.pop(0) if self.errors else OSError(len(self.attempts))

    def next_url(self):
        self.url = (self.url + 1) % self.urls

    def raise_if_closed(self):
        if self.now >= self.closed_at:
            raise ConnectionLost("the connection is closed")

    def sleep(self, seconds):
        self.now += seconds

    def connect(self, timeout=None, uncounted_errors=(), **options):
        retry = RetrySettings.of({**options, "connect_retries_timeout": timeout})
        retry = retry.over(RetrySettings(2, 2, 5))
        connector = Connector(
            self.attempt, (OSError,), self.raise_if_closed, self.sleep, lambda: self.now
        )
        run(reconnect(connector, Outage(retry, 0, self.urls, self.next_url, uncounted_errors)))


def test_delays_grow_up_to_the_maximum_and_start_again_after_a_reset():
    backoff = Backoff(RetrySettings(1, 2, 6))
    for _ in range(2):
        assert [backoff.next_delay() for _ in range(5)] == [1, 3, 5, 6, 6]
        backoff.reset()


def test_there_is_no_delay_until_each_url_has_failed():
    backoff = Backoff(RetrySettings(1, 1, 9))
    assert [backoff.next_delay(3) for _ in range(7)] == [0, 0, 1, 0, 0, 2, 0]


@pytest.mark.parametrize(("chance", "delays"), [(0, [3, 6]), (0.5, [3.5, 7]), (1, [4, 8])])
def test_jitter_shortens_a_delay_by_at_most_its_fraction(chance, delays):
    assert list(islice(intervals(4, 4, 8, 0.25, lambda: chance), 2)) == delays


def test_the_recovery_backoff_follows_the_transport_options():
    options = {"interval_start": 3, "interval_step": 4, "interval_max": 8}
    backoff = Backoff(Settings.of(options).background_retry)
    assert [backoff.next_delay() for _ in range(3)] == [3, 7, 8]


def test_the_loop_fails_over_at_once_and_waits_between_rounds():
    network = Network(urls=2, failures=6)
    network.connect()
    assert network.attempts == [(0, 0), (0, 1), (2, 0), (2, 1), (6, 0), (6, 1), (11, 0)]
    assert set(network.timeouts) == {None}


@pytest.mark.parametrize(
    ("urls", "max_retries", "attempts"), [(1, 0, 1), (1, 3, 4), (3, 0, 3), (3, 1, 3), (3, 4, 5)]
)
def test_max_retries_raises_the_last_error_after_each_url_was_tried(urls, max_retries, attempts):
    network = Network(urls)
    with pytest.raises(OSError, match=f"^{attempts}$"):
        network.connect(max_retries=max_retries)
    assert network.now == network.attempts[-1][0]


def test_uncounted_errors_use_up_no_retries():
    network = Network()
    network.errors = [BlockingIOError()] * 3
    with pytest.raises(OSError, match=r"^5$"):
        network.connect(max_retries=1, uncounted_errors=(BlockingIOError,))


@pytest.mark.parametrize("error", [ValueError, KeyboardInterrupt])
def test_other_errors_are_not_retried(error):
    network = Network(urls=2)
    network.errors = [error()]
    with pytest.raises(error):
        network.connect()
    assert (network.attempts, network.url) == ([(0, 0)], 0)


def test_the_timeout_shortens_the_last_delay_and_allows_a_last_attempt():
    network = Network()
    with pytest.raises(OSError, match=r"^3$"):
        network.connect(timeout=3.5)
    assert network.attempts == [(0, 0), (2, 0), (3.5, 0)]
    assert network.timeouts == [3.5, 1.5, MIN_ATTEMPT_TIMEOUT]


def test_frozen_urls_share_the_timeout():
    network = Network(urls=3, frozen=True)
    with pytest.raises(OSError, match=r"^3$"):
        network.connect(timeout=6)
    assert (network.attempts, network.now) == ([(0, 0), (2, 1), (4, 2)], 6)


def test_errback_receives_each_retried_error_with_its_delay():
    seen = []
    with pytest.raises(OSError, match=r"^4$"):
        Network(urls=2).connect(max_retries=3, errback=lambda e, s: seen.append((*e.args, s)))
    assert seen == [(1, 0), (2, 2), (3, 0)]


def test_an_error_in_errback_ends_the_loop_at_the_next_url():
    network = Network(urls=2)
    with pytest.raises(ZeroDivisionError):
        network.connect(errback=lambda _, delay: 1 / delay)
    assert (len(network.attempts), network.url) == (1, 1)


def test_callback_runs_after_each_failure_and_before_each_second_of_the_delay():
    network, times = Network(failures=2), []
    network.connect(callback=lambda: times.append(network.now))
    assert times == [0, 0, 1, 2, 2, 3, 4, 5]


@pytest.mark.parametrize(("closed_at", "attempts"), [(0, 0), (1, 1), (2, 1), (4, 2)])
def test_closing_ends_the_loop_without_another_attempt(closed_at, attempts):
    network = Network(closed_at=closed_at)
    with pytest.raises(ConnectionLost):
        network.connect()
    assert (len(network.attempts), network.now) == (attempts, closed_at)


def test_closing_during_an_attempt_is_not_reported_as_a_failure():
    network, seen = Network(frozen=True, closed_at=1), []
    with pytest.raises(ConnectionLost):
        network.connect(timeout=9, errback=lambda *args: seen.append(args))
    assert not seen
