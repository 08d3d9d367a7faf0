"""An asyncio event loop that runs in a greenlet of eventlet or gevent.

All greenlets share one operating-system thread, but asyncio stores the running loop per thread. A
trace function therefore swaps that value whenever the loop's greenlet is suspended or resumed, so
that other greenlets can run loops of their own.
"""

from __future__ import annotations

import asyncio
import os
import select
import selectors
import threading
from functools import cache
from importlib import import_module
from typing import Any

_swapped_out: dict[object, tuple[asyncio.AbstractEventLoop | None, object]] = {}
"""By greenlet: its loop and task while it is suspended, and the thread's others while it runs."""


class GreenLoop(asyncio.SelectorEventLoop):
    """An event loop that lets other greenlets run while it waits for I/O."""

    def __init__(self) -> None:
        super().__init__(_GreenSelector())

    def run_until_complete(self, future: Any) -> Any:
        """Run the loop in the calling greenlet until `future` is done, and return its result."""
        own = _traced_greenlet_module().getcurrent()
        _swapped_out[own] = None, None
        _swap(own)
        try:
            return super().run_until_complete(future)
        finally:
            _swap(own)
            del _swapped_out[own]


class _GreenSelector(selectors.SelectSelector):
    def __init__(self) -> None:
        super().__init__()
        self._process = os.getpid()

    def _select(self, read: Any, write: Any, errors: Any, timeout: float | None) -> Any:
        try:
            return select.select(read, write, errors, timeout)  # the base class's is unpatched
        except ValueError:  # gevent's `select` rejects descriptors above 1023
            return _poll(read, write, timeout)
        finally:
            # Unlike a thread, a greenlet survives a fork, and would read from the parent's sockets.
            if os.getpid() != self._process:
                threading.Event().wait()


def _poll(read: set[int], write: set[int], timeout: float | None) -> tuple[list[int], ...]:
    poll = select.poll()
    for file in read | write:
        poll.register(file, select.POLLIN * (file in read) | select.POLLOUT * (file in write))
    ready = poll.poll(timeout and timeout * 1000)
    readable = [file for file, events in ready if events & ~select.POLLOUT]
    writable = [file for file, events in ready if events & ~select.POLLIN]
    return readable, writable, []


def _swap(greenlet: object) -> None:
    if greenlet in _swapped_out:
        running, (loop, task) = asyncio._get_running_loop(), _swapped_out[greenlet]
        _swapped_out[greenlet] = running, _swap_task(running, None)
        asyncio._set_running_loop(loop)
        _swap_task(loop, task)


def _swap_task(loop: asyncio.AbstractEventLoop | None, task: object) -> object:
    """Replace the running loop's current task, which Python also stores per thread."""
    if loop is None:
        return None
    return vars(asyncio.tasks)["_swap_current_task"](loop, task)


@cache
def _traced_greenlet_module() -> Any:
    def trace(event: str, origin_and_target: tuple[object, object]) -> None:
        for each in origin_and_target:
            _swap(each)
        if earlier is not None:
            earlier(event, origin_and_target)

    module = import_module("greenlet")
    earlier = module.settrace(trace)
    return module
