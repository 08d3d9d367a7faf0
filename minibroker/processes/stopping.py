"""Stops processes: SIGTERM, a grace period, and then SIGKILL."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from subprocess import Popen

from ..common.real_time import monotonic

STOP_TIMEOUT = 5.0
"""Seconds between SIGTERM and SIGKILL, and for the processes to disappear after SIGKILL."""
POLL_INTERVAL = 0.02
FIRST_KILL_PAUSE = 0.002
"""Seconds until the first check after SIGKILL, which most processes do not outlast."""


def stop_processes(
    running: Callable[[], set[int]],
    timeout: float = STOP_TIMEOUT,
    *,
    kill: Callable[[], None] = lambda: None,
    kill_timeout: float = STOP_TIMEOUT,
    terminates_new: bool = False,
) -> None:
    """Send SIGTERM, and SIGKILL after `timeout` seconds or an exception. Wait for the exit.

    Args:
        running: Returns the IDs of the processes that have not exited yet.
        timeout: The grace period in seconds. With 0, and on Windows, there is no SIGTERM.
        kill: Called before each SIGKILL. Windows has no signals, so there it ends the processes.
        kill_timeout: Maximum time to wait after SIGKILL, in seconds.
        terminates_new: Whether a process that appears during the grace period also gets SIGTERM.
            By default it may finish, because it is probably part of another's cleanup.
    """
    try:
        if timeout and sys.platform != "win32":
            send_signal(signal.SIGTERM, signalled := running())
            end = monotonic() + timeout
            while (left := running()) and monotonic() < end:
                if terminates_new:
                    send_signal(signal.SIGTERM, left - signalled)
                    signalled |= left
                time.sleep(POLL_INTERVAL)
    finally:
        end, pause = monotonic() + kill_timeout, FIRST_KILL_PAUSE
        while (left := running()) and monotonic() < end:
            kill()
            if sys.platform != "win32":
                send_signal(signal.SIGKILL, left)
            time.sleep(pause)
            pause = min(2 * pause, POLL_INTERVAL)


def stop_child(child: Popen[bytes], timeout: float) -> None:
    """Stop one child process, without its own children, and collect its exit status."""
    stop_processes(lambda: {child.pid} if child.poll() is None else set(), timeout, kill=child.kill)
    child.wait()


def send_signal(number: int, pids: Iterable[int]) -> None:
    """Send a signal to processes, except any that has exited or was started with sudo."""
    for pid in pids:
        with suppress(OSError):
            os.kill(pid, number)
