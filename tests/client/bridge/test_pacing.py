"""Pacing of a link: the rate limit, and the send window that adapts to the bandwidth."""

from __future__ import annotations

from collections import deque
from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker_client.bridge.transforms import OutgoingMessage
from minibroker_client.bridge.window import TARGET_DELAY, SendWindow, TokenBucket


def simulate_backlog(
    speed: float, round_trip: float, size: int, seconds: float
) -> tuple[float, float]:
    """Simulate sending a backlog, and return the longest confirm delay and the link utilization.

    `speed` is in bytes per second, and `round_trip` is in seconds.
    """
    window = SendWindow(round_trip)
    in_flight: deque[tuple[float, OutgoingMessage]] = deque()
    now = free_at = sent = longest = 0.0
    while now < seconds:
        while not window.is_full:
            outgoing = OutgoingMessage(1, "k", b"", {}, size=size)
            window.on_publish(outgoing, now)
            free_at = max(free_at, now) + size / speed
            in_flight.append((free_at + round_trip, outgoing))
            sent += size
        now, outgoing = in_flight.popleft()
        window.on_answer(outgoing, now)
        longest = max(longest, now - outgoing.sent_at)
    return longest, sent / speed / seconds


@pytest.mark.parametrize("speed", [2_000, 10_240, 300_000])
@pytest.mark.parametrize("round_trip", [0.001, 0.1, 0.7])
def test_the_window_saturates_the_network_with_about_half_a_second_of_delay(
    speed: int, round_trip: float
) -> None:
    longest, used = simulate_backlog(speed, round_trip, 300, 15)
    first = 4500 / speed  # before the first bandwidth estimate
    assert longest < round_trip + max(2 * TARGET_DELAY, first) + 0.2
    assert used > 0.6


def test_the_window_shrinks_immediately_when_the_network_slows_down() -> None:
    window, now = SendWindow(), 0.0
    for size, took in ((1000, 0.001), (1000, 0.001), (1000, 0.5)):
        outgoing = OutgoingMessage(1, "k", b"", {}, size=size)
        window.on_publish(outgoing, now)
        now += took
        window.on_answer(outgoing, now)
    assert window.window == 2048


def test_a_single_message_of_any_size_fits_the_window() -> None:
    window = SendWindow()
    assert not window.is_full
    window.on_publish(OutgoingMessage(1, "k", b"", {}, size=10**9), 0)
    assert window.is_full


def test_a_burst_is_sent_immediately_and_the_rest_at_the_rate() -> None:
    bucket = TokenBucket(10, 3, 100.0)
    for _ in range(3):
        assert bucket.wait(100.0) == 0
        bucket.take()
    assert bucket.wait(100.0) == pytest.approx(0.1)
    assert bucket.wait(100.05) == pytest.approx(0.05)
    assert bucket.wait(100.1) == 0


def test_a_pause_does_not_save_up_more_than_a_burst() -> None:
    bucket = TokenBucket(10, 2, 0.0)
    assert bucket.wait(1e6) == 0
    bucket.take()
    bucket.take()
    assert bucket.wait(1e6) > 0


def test_there_is_no_delay_without_a_rate_limit() -> None:
    bucket = TokenBucket(inf, inf, 0.0)
    for _ in range(1000):
        assert bucket.wait(0.0) == 0
        bucket.take()


@given(st.floats(0.01, 1e5), st.floats(1, 1000), st.integers(1, 200))
def test_the_rate_is_not_exceeded_after_the_burst(rate: float, burst: float, number: int) -> None:
    bucket, now = TokenBucket(rate, burst, 0.0), 0.0
    for _ in range(number):
        now += bucket.wait(now)
        assert bucket.wait(now) == 0
        bucket.take()
    assert number <= burst + now * rate + 1e-3
