"""Starting the detached broker process of a shared data directory.

The process receives its settings as JSON on standard input. It reports on standard output whether
it has started, as one handshake message, and then detaches from both.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from ..common import exits
from ..common.directory_options import DirectoryOptions
from ..common.threads import submit
from ..errors import LogError
from . import handshake
from .isolation import broker_environment, library_path

MAIN_MODULE = "minibroker.broker.shared_process"
BROKER_ARGUMENT = "--minibroker-shared-broker"
"""The first argument of a broker process. The second one is its directory, for `ps`."""
_BOOTSTRAP = (
    "import sys, json; job = json.loads(sys.stdin.buffer.readline()); "
    "sys.path.append(job['root']); import minibroker; sys.path[-1:] = job['path']; "
    f"from {MAIN_MODULE} import main; main(job)"
)
"""Imports the client's copy of MiniBroker. The standard library precedes all other entries."""
_WINDOWS_FLAGS = 0x08000000 | 0x00000200
"""`CREATE_NO_WINDOW` and `CREATE_NEW_PROCESS_GROUP`: Ctrl+C must not reach the broker."""
_BREAKAWAY_FROM_JOB = 0x01000000
_frozen_support = threading.Event()


def freeze_support() -> None:
    """Let a frozen application act as the broker process of a shared data directory.

    A frozen application has no separate interpreter, so it starts a second copy of itself. In that
    copy, this function runs the broker and never returns. Call it at the start of the main program.
    PyInstaller builds call it automatically.
    """
    _frozen_support.set()
    if sys.argv[1:2] == [BROKER_ARGUMENT]:
        with open(0, "rb", closefd=False) as given:  # a windowed application has no `sys.stdin`
            job = handshake.decode(given.readline())
        import_module(MAIN_MODULE).main(job)


class Launch:
    """A broker process that is starting. It continues even if this object is abandoned."""

    def __init__(self, directory: Path, options: DirectoryOptions) -> None:
        """Start the process. Raises `LogError`."""
        self.directory = directory
        self._output = b""
        # The package may have been found by an import hook, which the process does not load.
        job = {
            "directory": str(directory), "options": options.to_dict(),
            "root": handshake.INSTALLATION, "path": library_path(),
        }  # fmt: skip
        try:
            self._process = _start([*_command(), BROKER_ARGUMENT, str(directory)])
        except OSError as error:
            raise LogError(f"cannot start the broker process for {directory}: {error}") from error
        self.ended = threading.Event()
        """Set when the process has reported whether it has started, or has exited."""
        submit("minibroker-launch", partial(self._supervise, job))

    def _supervise(self, job: dict[str, Any]) -> None:
        # Reading stops at the report, not at the end of the output: a child that this process forks
        # in the meantime may keep the pipe open.
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        with suppress(OSError), process.stdin, process.stdout:
            with suppress(OSError):  # it has already exited, and its output gives the reason
                process.stdin.write(handshake.encode(job))
            for line in iter(process.stdout.readline, b""):
                self._output += line
                if line.startswith(b'{"'):
                    self.ended.set()
                    break
        # On Windows, this is the broker itself, which stays until its clients have left.
        if not (exits.is_exiting() and self.ended.is_set()):
            process.wait()
        self.ended.set()

    def wait(self, timeout: float) -> bool:
        """Return whether the launch has ended, after waiting up to `timeout` seconds.

        A launch also ends without an error if another process has won the race to start. Raises the
        error that kept the broker from starting.
        """
        if not self.ended.wait(timeout):
            return False
        lines = self._output.strip().splitlines() or [b""]
        try:
            handshake.raise_if_error(handshake.decode(lines[-1]))
        except ConnectionError:
            self._raise_if_crashed(lines[-1].decode(errors="replace"))
        return True

    def _raise_if_crashed(self, last_line: str) -> None:
        """Raise `LogError` for a process that exited without a report, unless it was killed."""
        status = self._process.returncode
        if last_line or (status or 0) > 0:
            cause = last_line or f"exit status {status}"
            raise LogError(f"the broker process for {self.directory} failed to start: {cause}")


def _command() -> list[str]:
    if getattr(sys, "frozen", False) or "__compiled__" in globals():
        if not _frozen_support.is_set():
            raise LogError(
                "a frozen application must call minibroker.shared.freeze_support() at the start "
                "of its main program in order to use a shared data directory"
            )
        return [sys.executable if getattr(sys, "frozen", False) else os.path.abspath(sys.argv[0])]  # noqa: PTH100 -- a string is required
    # -S and -P keep `.pth` files, `sitecustomize` and the current directory out of the process.
    return [_interpreter(), "-S", "-P", "-c", _BOOTSTRAP]


def _interpreter() -> str:
    """Return the Python interpreter. In uWSGI and similar hosts, `sys.executable` is the host."""
    if Path(sys.executable or "").name.lower().startswith(("python", "pypy")):
        return sys.executable
    name = "python.exe" if os.name == "nt" else "bin/python{}.{}".format(*sys.version_info)
    for prefix in (sys.exec_prefix, sys.base_exec_prefix):
        if Path(prefix, name).exists():
            return str(Path(prefix, name))
    raise LogError(
        f"cannot find the Python interpreter in {sys.exec_prefix}, so no broker process can be "
        "started. Serve the data directory with `minibroker serve --data` or Broker.share()"
    )


def _start(command: list[str]) -> subprocess.Popen[bytes]:
    """Start a detached process that does not depend on this process's directory."""
    # A one-file PyInstaller build then unpacks its own files, which outlast those of this process.
    environment = {**broker_environment(), "PYINSTALLER_RESET_ENVIRONMENT": "1"}
    return start_detached(
        command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT, cwd=Path(command[0]).anchor or None, env=environment,
    )  # fmt: skip


def start_detached(command: list[str], **options: Any) -> subprocess.Popen[Any]:
    """Start a process that outlives this one and its terminal, given the options of `Popen`."""
    if os.name != "nt":
        return subprocess.Popen(command, start_new_session=True, **options)
    try:
        flags = _WINDOWS_FLAGS | _BREAKAWAY_FROM_JOB
        return subprocess.Popen(command, creationflags=flags, **options)
    except PermissionError:  # the job object of this process does not allow it
        return subprocess.Popen(command, creationflags=_WINDOWS_FLAGS, **options)
