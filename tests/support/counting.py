"""Counting Python calls and lines, measures of cost that do not depend on the machine."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from .tracing import run_profiled, run_traced

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType

    from minibroker import Broker

__all__ = ["calls", "lines", "stop_periodic_compaction"]


def calls(function: Callable[[], None]) -> list[str]:
    """Return the names of the Python functions that `function` calls."""
    names: list[str] = []

    def note(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            names.append(frame.f_code.co_qualname)

    run_profiled(note, function)
    return names[1:]


def lines(function: Callable[[], object]) -> int:
    """Return the number of lines of Python that `function` executes."""
    count = 0

    def note(_frame: FrameType, event: str, _: object) -> Any:
        nonlocal count
        count += event == "line"
        return note

    run_traced(note, function)
    return count


def stop_periodic_compaction(broker: Broker) -> None:
    """Freeze the compactor's clock, so that at most the next commit compacts the log.

    Compaction runs on the committing thread at intervals of real time, even with a `ManualClock`,
    so it would add its calls to whichever commit it happens to follow.
    """
    broker._durability.committer.compactor.now = lambda: 0.0
