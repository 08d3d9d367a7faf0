"""A pytest plugin with which .ci/windows_test.py keeps Wine 8 from losing asyncio's wake-ups.

Under Wine 8, a non-blocking `send` fails with WSAEWOULDBLOCK while another thread is sending on the
same socket, even if the buffer is empty. `call_soon_threadsafe` ignores that error, because a full
buffer would wake the loop anyway, so the loop can keep sleeping. A lock prevents the overlap.
"""

from __future__ import annotations

import threading
from asyncio.proactor_events import BaseProactorEventLoop
from asyncio.selector_events import BaseSelectorEventLoop


def serialized(wake_up):
    lock = threading.RLock()  # a signal handler or finalizer may interrupt the call

    def call(loop):
        with lock:
            wake_up(loop)

    return call


def pytest_configure() -> None:
    for kind in (BaseProactorEventLoop, BaseSelectorEventLoop):
        kind._write_to_self = serialized(kind._write_to_self)
