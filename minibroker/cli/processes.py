"""A command among other processes: signals, its parent, and the file that says it is ready."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from ..server.settings import OptionError

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
SIGHUP: signal.Signals | None = getattr(signal, "SIGHUP", None)
"""Asks to read files again; None: Windows does not have it."""
SLEEP = 0.1
"""Seconds of one sleep: a signal does not end one, and may come just before it."""


class StopFlag:
    """As `threading.Event`, and may be set in a signal handler.

    An event may not: its lock may be held by the very thread that the handler has interrupted,
    which then waits for itself, for ever.
    """

    def __init__(self) -> None:
        self._is_set = False

    def is_set(self) -> bool:
        """Whether it was set."""
        return self._is_set

    def set(self) -> None:
        """End all waiting, within `SLEEP`."""
        self._is_set = True

    def wait(self, timeout: float) -> bool:
        """Wait for up to `timeout` seconds; whether it was set."""
        end = time.monotonic() + timeout
        while not self._is_set and (left := end - time.monotonic()) > 0:
            time.sleep(min(left, SLEEP))
        return self._is_set


@contextmanager
def stopped_by_signals(status: int) -> Iterator[StopFlag]:
    """What the first SIGTERM or SIGINT sets; a second one ends the process with this status."""
    stopping = StopFlag()

    def stop(*_: object) -> None:
        if stopping.is_set():
            os._exit(status)
        stopping.set()

    before = {number: signal.signal(number, stop) for number in STOP_SIGNALS}
    try:
        yield stopping
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def on_signal(
    loop: asyncio.AbstractEventLoop, number: signal.Signals, callback: Callable[[], object]
) -> None:
    """Call back in a turn of the loop when a signal comes."""
    try:
        loop.add_signal_handler(number, callback)
    except NotImplementedError:
        signal.signal(number, lambda *_: loop.call_soon_threadsafe(callback))


def forget_signal(loop: asyncio.AbstractEventLoop, number: signal.Signals) -> None:
    """The loop has nothing to do with it any more; who calls says what it does."""
    with suppress(NotImplementedError):
        loop.remove_signal_handler(number)


_kernel: Any = None
"""The functions of Windows, where it is that."""
if sys.platform == "win32":  # pragma: no cover -- Windows
    import ctypes

    _kernel = ctypes.WinDLL("kernel32")
    _kernel.OpenProcess.restype = ctypes.c_void_p
    _kernel.WaitForSingleObject.argtypes = (ctypes.c_void_p, ctypes.c_uint32)
SYNCHRONIZE = 0x100000
WAIT_TIMEOUT = 0x102
POLL_INTERVAL = 0.2
"""Seconds between two looks where the system does not tell."""


class Parent:
    """A process whose end matters: from its construction on, so make it early.

    If the process ended before, and another one got its number meanwhile, that one is watched: only
    the parent itself, in the sense of `os.getppid`, is known for sure.

    Raises OptionError if there is no such process, or it is this one.
    """

    def __init__(self, pid: int) -> None:
        self.pid = pid
        if pid == os.getpid():
            raise OptionError(f"--parent-pid {pid}: that is the broker itself")
        # Windows goes on naming a parent that has ended.
        self._is_parent = _kernel is None and os.getppid() == pid
        self._process = None if _kernel is None else _kernel.OpenProcess(SYNCHRONIZE, False, pid)
        self._handle: int | None = None
        if hasattr(os, "pidfd_open"):
            with suppress(OSError):  # gone, or the system does not allow it: `alive` tells which
                self._handle = os.pidfd_open(pid)
        if not self.alive():
            if self._handle is not None:
                os.close(self._handle)
            raise OptionError(f"--parent-pid {pid}: there is no such process, or it has ended")

    def alive(self) -> bool:
        """Whether it is there. Where one has to look, the end of a process that nobody has waited
        for is seen only if it is the parent.
        """
        if self._is_parent:
            return os.getppid() == self.pid
        if _kernel is not None:  # where `os.kill` would end it
            waiting = self._process and _kernel.WaitForSingleObject(self._process, 0)
            return bool(waiting == WAIT_TIMEOUT)
        try:
            os.kill(self.pid, 0)
        except ProcessLookupError:
            return False
        except PermissionError:
            return True  # another user's
        return True

    def watch(self, loop: asyncio.AbstractEventLoop, ended: Callable[[], object]) -> None:
        """Call back once in this loop when it has ended."""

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
    """One file. It belongs to this process from the start: one of an earlier run is removed.

    Raises OptionError that names what is wrong with its path.
    """

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        self._said: str | None = None
        if not self.path.parent.is_dir():
            raise OptionError(f"--ready-file {path}: there is no directory {self.path.parent}")
        if self.path.is_dir():
            raise OptionError(f"--ready-file {path}: that is a directory, not a file")
        try:
            self.path.unlink(missing_ok=True)
        except OSError as error:
            raise self._cannot(error) from None

    def write(self, content: Mapping[str, object]) -> None:
        """Say this from now on. Raises OptionError where nothing can be written."""
        said = json.dumps(content) + "\n"
        # Not `tempfile`: its files are for their owner alone, who may be root in a container.
        early = self.path.with_name(f".{self.path.name}.{os.getpid()}")
        try:
            with early.open("x", encoding="utf-8") as file:
                file.write(said)
            early.replace(self.path)
        except OSError as error:
            with suppress(OSError):
                early.unlink(missing_ok=True)
            raise self._cannot(error) from None
        self._said = said

    def remove(self) -> None:
        """Take it away, unless another process says something else in it by now."""
        with suppress(OSError, UnicodeDecodeError):
            if self._said is not None and self.path.read_text(encoding="utf-8") == self._said:
                self.path.unlink()

    def _cannot(self, error: OSError) -> OptionError:
        return OptionError(f"--ready-file {self.path} cannot be written: {error.strerror or error}")
