"""Helpers for the broker process and the client processes of a shared data directory."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from minibroker.errors import LogLocked
from minibroker.storage.segments.lock import DirectoryLock

from ..support.waiting import TIMEOUT, wait_until

PROJECT = Path(__file__).parents[2]
ENVIRONMENT = {**os.environ, "PYTHONPATH": os.pathsep.join([str(PROJECT), str(PROJECT / "client")])}
KILL = getattr(signal, "SIGKILL", signal.SIGTERM)  # on Windows, any signal terminates at once
each_socket = pytest.mark.parametrize(
    "directory", ["port"] if os.name == "nt" else ["unix", "port"], indirect=True
)
posix_only = pytest.mark.skipif(os.name == "nt", reason="requires POSIX processes")


def broker_pid(directory):
    return int((directory / "lock").read_text().split()[0])


def is_locked(directory):
    try:
        DirectoryLock(directory).release()
    except LogLocked:
        return True
    return False


def is_running(pid):
    """Return whether a process exists. A zombie has exited, whenever init reaps it."""
    if os.name == "nt":
        import _winapi  # noqa: PLC0415 -- Windows only

        try:
            handle = _winapi.OpenProcess(_winapi.SYNCHRONIZE, False, pid)
        except OSError:
            return False
        try:
            return _winapi.WaitForSingleObject(handle, 0) == _winapi.WAIT_TIMEOUT
        finally:
            _winapi.CloseHandle(handle)
    try:
        os.kill(pid, 0)
        threads = Path(f"/proc/{pid}/task")
        return not threads.exists() or any(
            (each / "stat").read_text().rpartition(")")[2].split()[0] != "Z"
            for each in threads.iterdir()
        )
    except ProcessLookupError:
        return False
    except FileNotFoundError:  # a thread has just exited
        return True


def kill_broker(directory):
    pid = broker_pid(directory)
    os.kill(pid, KILL)
    wait_until(lambda: not is_running(pid))
    return pid


def corrupt(directory):
    """Overwrite data that the log records as synced. It must hold two confirmed, large messages."""
    [segment] = directory.glob("*.segment")
    with segment.open("r+b") as file:
        file.seek(500)
        file.write(b"garbage")
    return segment.name


def start(code, *arguments, **options):
    command = [sys.executable, "-c", code, *map(str, arguments)]
    return subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True, **options)


def run(*arguments):
    """Run Python, and return its output. Anything on standard error is a failure."""
    result = subprocess.run(
        [sys.executable, *map(str, arguments)], env=ENVIRONMENT, capture_output=True, text=True,
        timeout=TIMEOUT, check=False,
    )  # fmt: skip
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


def shared_files(directory):
    return sorted(each.name for each in directory.glob("shared.*"))
