"""Detects monkey-patching by eventlet or gevent. Never imports either library."""

from __future__ import annotations

import queue
import sys
from contextlib import suppress
from threading import Thread
from types import FrameType
from typing import Any, cast

from .lazy_imports import imported_class


def patched_by(module: str) -> str | None:
    """Return "eventlet" or "gevent" if that library has patched `socket` or `threading`."""
    eventlet, gevent = sys.modules.get("eventlet.patcher"), sys.modules.get("gevent.monkey")
    if eventlet is not None and eventlet.is_monkey_patched(module.removesuffix("ing")):
        return "eventlet"
    if gevent is not None and gevent.is_module_patched(module):
        return "gevent"
    return None


def patches_threads() -> bool:
    """Return whether a new `threading.Thread` is a greenlet."""
    return patched_by("threading") is not None


def join_thread(thread: Thread, seconds: float | None) -> None:
    """Wait up to `seconds` for a thread. eventlet's `join` raises if the thread is still alive."""
    try:
        thread.join(seconds)
    except cast("Any", imported_class("eventlet.timeout", "Timeout") or ()) as expired:
        if expired.seconds != seconds:  # the application's own time limit
            raise


def is_in_hub() -> bool:
    """Return whether the library's event loop is running, which an exception would corrupt."""
    return len(_ancestors()) == 1


def suspended_main_frame() -> FrameType | None:
    """Return the frame at which the main greenlet waits, or `None` if it is running."""
    ancestors = _ancestors()
    return ancestors[-1].gr_frame if ancestors else None


def _ancestors() -> list[Any]:
    """Return the current greenlet's ancestors, which end with the hub and the main greenlet."""
    ancestors = []
    if patches_threads():
        with suppress(RuntimeError):  # the process is exiting
            greenlet = sys.modules["greenlet"].getcurrent()
            while (greenlet := greenlet.parent) is not None:
                ancestors.append(greenlet)
    return ancestors


def new_queue() -> queue.SimpleQueue[Any]:
    """Create a `SimpleQueue` that is cooperative even if the patch came after our import.

    That is the order with `gunicorn --preload`. The original class would block every greenlet.
    """
    return queue.SimpleQueue()
