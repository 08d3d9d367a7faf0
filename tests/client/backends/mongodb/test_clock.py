from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from minibroker.common.unix_time import utc_datetime
from minibroker_client.backends.mongodb import documents as module
from minibroker_client.backends.mongodb.documents import ServerClock

LOCAL_MS = 1_700_000_000_000
"""The local time at the start of a test, in milliseconds."""


class FakeTime:
    """A fake local clock, on which the request to the server takes 200 ms."""

    def __init__(self) -> None:
        self.readings = [LOCAL_MS, LOCAL_MS + 200]

        self.step = 0
        """Milliseconds by which the clock has been adjusted since that request."""
        self.monotonic_seconds = 0.0

    def time_ns(self) -> int:
        if self.readings:
            return self.readings.pop(0) * 1_000_000
        return (LOCAL_MS + 200 + self.step + int(self.monotonic_seconds * 1000)) * 1_000_000

    def monotonic(self) -> float:
        return self.monotonic_seconds


def stub_client(answer: dict[str, Any]) -> Any:
    return SimpleNamespace(admin=SimpleNamespace(command=lambda _: answer))


@pytest.fixture(autouse=True)
def time(monkeypatch: pytest.MonkeyPatch) -> FakeTime:
    time = FakeTime()
    monkeypatch.setattr(module, "time", time)
    return time


@pytest.mark.parametrize("ahead", [5000, 0, -86_400_000])
def test_the_server_time_is_taken_as_the_midpoint_of_the_request(ahead: int) -> None:
    server_time = utc_datetime((LOCAL_MS + 100 + ahead) / 1000)
    clock = ServerClock()
    clock.sync(stub_client({"localTime": server_time}))
    assert clock.offset_ms == ahead
    assert clock.now() == LOCAL_MS + 200 + ahead


def test_the_offset_is_zero_if_the_server_reports_no_time() -> None:
    clock = ServerClock()
    clock.sync(stub_client({}))
    assert clock.now() == LOCAL_MS + 200


def test_the_offset_is_zero_before_the_first_sync(time: FakeTime) -> None:
    time.readings.clear()
    assert ServerClock().now() == LOCAL_MS + 200


@pytest.mark.parametrize(
    ("step", "seconds", "is_doubtful"),
    [(0, 0, False), (100, 299, False), (0, 301, True), (3_600_000, 1, True), (-5000, 1, True)],
)
def test_the_clock_resyncs_periodically_and_after_a_local_clock_jump(
    time: FakeTime, step: int, seconds: float, is_doubtful: bool
) -> None:
    clock = ServerClock()
    assert clock.needs_sync
    time.readings = [LOCAL_MS, LOCAL_MS + 200]
    clock.sync(stub_client({}))
    time.step, time.monotonic_seconds = step, seconds
    assert clock.needs_sync == is_doubtful
