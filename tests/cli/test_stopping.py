"""What ends a command may be set by a signal at any moment."""

from __future__ import annotations

import signal
import sys
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.cli.processes import StopFlag

if TYPE_CHECKING:
    from types import FrameType

PATIENCE = 100


@pytest.mark.parametrize("line", range(1, 5))
def test_a_signal_at_any_line_of_waiting_ends_it(line: int) -> None:
    stopping, left = StopFlag(), line

    def trace(_: FrameType, event: str, __: Any) -> Any:
        nonlocal left
        if event == "line":
            left -= 1
            if left == 0:
                signal.raise_signal(signal.SIGTERM)
        return trace

    before = signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    traced = sys.gettrace()
    sys.settrace(trace)
    try:
        assert stopping.wait(PATIENCE)
    finally:
        sys.settrace(traced)
        signal.signal(signal.SIGTERM, before)


def test_without_a_signal_the_time_passes() -> None:
    stopping = StopFlag()
    assert not stopping.wait(0.001)
    assert not stopping.is_set()
