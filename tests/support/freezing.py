"""Freezing a process with SIGSTOP, even if it is not a child of the test."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from .waiting import wait_until


def freeze(pid):
    """Send SIGSTOP, and wait until all threads of the process have stopped.

    Linux passes the signal to one thread, and the other threads keep running until that thread is
    scheduled. On a busy machine, a server can therefore answer a request sent after the signal.
    """
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: set(_thread_states(pid)) == {"T"}, f"process {pid} to stop")


def _thread_states(pid):
    if sys.platform != "linux":
        yield subprocess.check_output(["/bin/ps", "-o", "stat=", "-p", str(pid)], text=True)[0]
        return
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # the thread has exited
            yield (thread / "stat").read_bytes().rpartition(b")")[2].split()[0].decode()
