"""Stop signals with an event loop that lacks signal support, as on Windows."""

from __future__ import annotations

import asyncio
import signal
from typing import Any, NoReturn

import pytest

from minibroker.processes.signals import on_signal, remove_signal_handler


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
