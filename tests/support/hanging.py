"""A watchdog that fails a hung test, prints its stack traces and lets the run continue.

Under pytest-xdist, each worker has a watchdog process that times the current test. On a timeout it
sends the worker a signal that makes Python print every thread's stack, even if the GIL is held.
pytest-xdist then starts a new worker for the remaining tests. Without pytest-xdist there is no
timeout, so a test can be debugged.
"""

from __future__ import annotations

import faulthandler
import os
import subprocess
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator

__all__ = ["Watchdog", "disable_watchdog", "restart_watchdog"]

TIMEOUT = 300
"""The time limit for one test, in seconds."""

# Count one-second waits instead of elapsed time: a virtual machine may be paused for minutes.
WATCHDOG_PROGRAM = """
import os, select, signal, sys, time
watched, timeout = map(int, sys.argv[1:])
runs, seconds = False, 0
while os.getppid() == watched and seconds < timeout:
    time.sleep(1)  # waking up for each command would slow down short tests
    if select.select([0], [], [], 0)[0]:
        commands = os.read(0, 65536)
        if not commands:
            sys.exit()
        runs, seconds = commands.endswith(b"+"), 0
    elif runs:
        seconds += 1
if os.getppid() == watched:
    os.write(2, b"\\nA test hangs: it is ended after %d s.\\n" % seconds)
    os.kill(watched, signal.SIGABRT)
"""


class Watchdog:
    """A pytest plugin that notifies the watchdog process when a test starts and ends."""

    current: Watchdog | None = None
    """This process's instance, if it has one."""

    def __init__(self, timeout: int = TIMEOUT) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-IS", "-c", WATCHDOG_PROGRAM, str(os.getpid()), str(timeout)],
            stdin=subprocess.PIPE,
            bufsize=0,
        )

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self) -> Generator[None, object, object]:
        self.send(b"+")
        try:
            return (yield)
        finally:
            self.send(b"-")

    def pytest_unconfigure(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.kill()  # a fork that a test left behind may still hold the pipe
        self._process.wait()

    def send(self, command: bytes) -> None:
        """Send `+` to start the watchdog's timer, or `-` to stop it."""
        assert self._process.stdin is not None
        with suppress(OSError):
            self._process.stdin.write(command)


def disable_watchdog() -> None:
    """Disable the watchdog for the current test, whose waits must all have their own timeouts."""
    faulthandler.cancel_dump_traceback_later()
    if Watchdog.current is not None:
        Watchdog.current.send(b"-")


def restart_watchdog() -> None:
    """Restart the time limit of the current test, which has many steps and has finished one."""
    disable_watchdog()
    if Watchdog.current is not None:
        Watchdog.current.send(b"+")
