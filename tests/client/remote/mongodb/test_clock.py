from __future__ import annotations

from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest

from minibroker_client.remote.mongodb import documents as module
from minibroker_client.remote.mongodb.documents import ServerClock

HERE = 1_700_000_000_000
"""The local time at the start of a test, in milliseconds."""


class Time:
    """A fake local clock, on which the request to the server takes 200 ms."""

    def __init__(self) -> None:
        self.asked = [HERE, HERE + 200]

        self.step = 0
        """Milliseconds by which the clock has been adjusted since that request."""
        self.monotonic_seconds = 0.0

    def time_ns(self) -> int:
        if self.asked:
            return self.asked.pop(0) * 1_000_000
        return (HERE + 200 + self.step + int(self.monotonic_seconds * 1000)) * 1_000_000

    def monotonic(self) -> float:
        return self.monotonic_seconds


def client_saying(answer: dict[str, Any]) -> Any:
    return SimpleNamespace(admin=SimpleNamespace(command=lambda _: answer))


@pytest.fixture(autouse=True)
def time(monkeypatch: pytest.MonkeyPatch) -> Time:
    time = Time()
    monkeypatch.setattr(module, "time", time)
    return time


@pytest.mark.parametrize("ahead", [5000, 0, -86_400_000])
def test_the_server_time_is_taken_as_the_midpoint_of_the_request(ahead: int) -> None:
    there = datetime.fromtimestamp((HERE + 100 + ahead) / 1000, UTC)
    clock = ServerClock()
    clock.sync(client_saying({"localTime": there}))
    assert clock.offset_ms == ahead
    assert clock.now() == HERE + 200 + ahead


def test_the_offset_is_zero_if_the_server_reports_no_time() -> None:
    clock = ServerClock()
    clock.sync(client_saying({}))
    assert clock.now() == HERE + 200


def test_the_offset_is_zero_before_the_first_sync(time: Time) -> None:
    time.asked.clear()
    assert ServerClock().now() == HERE + 200


@pytest.mark.parametrize(
    ("step", "seconds", "is_doubtful"),
    [(0, 0, False), (100, 299, False), (0, 301, True), (3_600_000, 1, True), (-5000, 1, True)],
)
def test_the_clock_resyncs_periodically_and_after_a_local_clock_jump(
    time: Time, step: int, seconds: float, is_doubtful: bool
) -> None:
    clock = ServerClock()
    assert clock.needs_sync
    time.asked = [HERE, HERE + 200]
    clock.sync(client_saying({}))
    time.step, time.monotonic_seconds = step, seconds
    assert clock.needs_sync == is_doubtful
