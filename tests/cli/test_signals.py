"""Stop signals: at any moment, and with an event loop that lacks signal support, as on Windows."""

from __future__ import annotations

import asyncio
import signal
from types import FrameType
from typing import Any, NoReturn

import pytest

from minibroker.cli.processes import StopFlag, on_signal, remove_signal_handler

from ..support.tracing import run_traced
from ..support.waiting import TIMEOUT


class WindowsLoop(asyncio.SelectorEventLoop):
    """An event loop that does not support signal handlers."""

    def add_signal_handler(self, *_: Any) -> NoReturn:
        raise NotImplementedError

    def remove_signal_handler(self, _: int) -> NoReturn:
        raise NotImplementedError


@pytest.mark.parametrize("kind", [WindowsLoop, asyncio.SelectorEventLoop])
def test_a_signal_callback_runs_in_the_event_loop(kind: type[asyncio.AbstractEventLoop]) -> None:
    async def hear() -> None:
        loop, signalled = asyncio.get_running_loop(), asyncio.Event()
        on_signal(loop, signal.SIGTERM, signalled.set)
        signal.raise_signal(signal.SIGTERM)
        await signalled.wait()
        remove_signal_handler(loop, signal.SIGTERM)

    before = signal.getsignal(signal.SIGTERM)
    loop = kind()
    try:
        loop.run_until_complete(hear())
    finally:
        signal.signal(signal.SIGTERM, before)
        loop.close()


@pytest.mark.parametrize("line", range(1, 5))
def test_a_signal_at_any_line_of_the_wait_ends_it(line: int) -> None:
    stopping, left = StopFlag(), line

    def trace(_: FrameType, event: str, __: Any) -> Any:
        nonlocal left
        if event == "line":
            left -= 1
            if left == 0:
                signal.raise_signal(signal.SIGTERM)
        return trace

    before = signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    try:
        assert run_traced(trace, stopping.wait, TIMEOUT)
    finally:
        signal.signal(signal.SIGTERM, before)


def test_without_a_signal_the_wait_times_out() -> None:
    stopping = StopFlag()
    assert not stopping.wait(0.001)
    assert not stopping.is_set()
