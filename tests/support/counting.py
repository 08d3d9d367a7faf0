"""Counting Python calls and lines, measures of cost that do not depend on the machine."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from .tracing import run_profiled, run_traced

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType

    import pytest

    from minibroker import Broker

__all__ = ["calls", "freeze_storage_clocks", "lines"]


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


def freeze_storage_clocks(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every commit after the next one do the same periodic work.

    Compaction and the checks of the disk and the directory run on the committing thread. They
    depend on real time even with a `ManualClock`, so they would add their calls to any commit.
    """
    committer = broker._durability.committer
    committer.compactor.now = committer.writer.space._now = lambda: 0.0
    monkeypatch.setattr("minibroker.storage.segments.locked.monotonic", lambda: 0.0)
