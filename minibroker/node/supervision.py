"""The server's links to the program that has started it: `--parent-pid` and `--ready-file`."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from .option_error import OptionError

_kernel: Any = None
"""`kernel32` on Windows, `None` elsewhere."""
if sys.platform == "win32":  # pragma: no cover -- Windows
    import ctypes

    _kernel = ctypes.WinDLL("kernel32")
    _kernel.OpenProcess.restype = ctypes.c_void_p
    _kernel.WaitForSingleObject.argtypes = (ctypes.c_void_p, ctypes.c_uint32)
SYNCHRONIZE = 0x100000
WAIT_TIMEOUT = 0x102
POLL_INTERVAL = 0.2
"""Seconds between checks of the parent process on systems that cannot report its exit."""
READY_FILE_START = b'{"pid": '


class Parent:
    """Watches the process given by `--parent-pid`.

    Watching starts at construction, so create this early. If the process has already exited and its
    PID has been reused, the new process is watched instead. Only the real parent (`os.getppid`) is
    identified reliably.

    Raises:
        OptionError: The process does not exist, or is the current process.
    """

    def __init__(self, pid: int) -> None:
        self.pid = pid
        if pid == os.getpid():
            raise OptionError(f"--parent-pid {pid}: this is the broker's own process ID")
        # On Windows, getppid keeps returning the PID of a parent that has exited.
        self._is_parent = _kernel is None and os.getppid() == pid
        self._process = None if _kernel is None else _kernel.OpenProcess(SYNCHRONIZE, False, pid)
        self._handle: int | None = None
        if hasattr(os, "pidfd_open"):
            # The process is gone or pidfd is not permitted; `alive` determines which.
            with suppress(OSError):
                self._handle = os.pidfd_open(pid)
        if not self.alive():
            if self._handle is not None:
                os.close(self._handle)
            raise OptionError(f"--parent-pid {pid}: the process does not exist or has exited")

    def alive(self) -> bool:
        """Return whether the process is still running.

        With polling, a zombie (exited but not yet reaped) counts as running unless it is the real
        parent.
        """
        if self._is_parent:
            return os.getppid() == self.pid
        if _kernel is not None:  # on Windows, `os.kill` would terminate the process
            waiting = self._process and _kernel.WaitForSingleObject(self._process, 0)
            return bool(waiting == WAIT_TIMEOUT)
        try:
            os.kill(self.pid, 0)
        except ProcessLookupError:
            return False
        except PermissionError:
            return True  # it belongs to another user
        return True

    def watch(self, loop: asyncio.AbstractEventLoop, ended: Callable[[], object]) -> None:
        """Call `ended` once, in `loop`, when the process exits."""

        def readable(handle: int) -> None:
            loop.remove_reader(handle)
            os.close(handle)
            ended()

        if self._handle is not None:
            loop.add_reader(self._handle, readable, self._handle)
        elif self.alive():
            loop.call_later(POLL_INTERVAL, self.watch, loop, ended)
        else:
            ended()


class ReadyFile:
    """The `--ready-file`. The constructor removes a file left by an earlier run.

    Raises:
        OptionError: The path cannot be used.
    """

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        self._content: str | None = None
        if not self.path.parent.is_dir():
            raise OptionError(f"--ready-file {path}: directory {self.path.parent} does not exist")
        if self.path.is_dir():
            raise OptionError(f"--ready-file {path}: this is a directory, not a file")
        try:
            if self.path.exists() and not _is_replaceable(self.path):
                raise OptionError(
                    f"--ready-file {path}: this file exists and is not a ready file; choose "
                    "another path, or delete it"
                )
            self.path.unlink(missing_ok=True)
        except OSError as error:
            raise self._write_error(error) from None

    def write(self, content: Mapping[str, object]) -> None:
        """Replace the file's content atomically. Raises `OptionError` if it cannot be written."""
        text = json.dumps(content) + "\n"
        # `tempfile` would create a file that only its owner (possibly root in a container) can
        # read.
        temporary = self.path.with_name(f".{self.path.name}.{os.getpid()}")
        try:
            with temporary.open("x", encoding="utf-8") as file:
                file.write(text)
            temporary.replace(self.path)
        except OSError as error:
            with suppress(OSError):
                temporary.unlink(missing_ok=True)
            raise self._write_error(error) from None
        self._content = text

    def remove(self) -> None:
        """Delete the file, unless another process has overwritten it in the meantime."""
        with suppress(OSError, UnicodeDecodeError):
            if self._content is not None and self.path.read_text(encoding="utf-8") == self._content:
                self.path.unlink()

    def _write_error(self, error: OSError) -> OptionError:
        return OptionError(f"--ready-file {self.path} cannot be written: {error.strerror or error}")


def _is_replaceable(path: Path) -> bool:
    """Return whether a path is an earlier run's ready file, or is empty as after `mktemp`."""
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(READY_FILE_START)) in {b"", READY_FILE_START}
