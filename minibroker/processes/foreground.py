"""Runs the command of `minibroker run` as if the shell had started it directly.

The command shares this process's terminal and process group, so job control needs no help. The
terminal sends Ctrl+C to both processes; only the signals that are sent to this process alone are
forwarded. A second SIGINT would abort a test suite's cleanup.
"""

from __future__ import annotations

import errno
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from .stopping import stop_processes

SIGNAL_STATUS = 128
"""A shell reports this plus the signal's number for a process that a signal terminated."""
_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36
_SI_KERNEL = 0x80


class CannotRun(Exception):
    """A command cannot be started."""

    def __init__(self, program: str, error: OSError) -> None:
        is_missing = isinstance(error, FileNotFoundError)
        reason = "command not found" if is_missing else error.strerror or error
        super().__init__(f"{program}: {reason}")
        self.status = 127 if is_missing else 126
        """The exit status that a shell would report."""


def shell_status(status: int) -> int:
    """Convert an exit status of `subprocess` to the one that a shell reports."""
    return status if status >= 0 else SIGNAL_STATUS - status


def run_command(command: Sequence[str], environment: Mapping[str, str]) -> int:
    """Run a command to its end, and return its exit status as a shell reports it.

    The forwarded signals stay blocked afterwards, so that they cannot interrupt the caller's
    cleanup.

    Raises:
        CannotRun: The command cannot be started.
    """
    try:
        return shell_status(_run(command, environment))
    except OSError as error:
        raise CannotRun(command[0], error) from None


if sys.platform == "win32":  # pragma: no cover -- Windows

    def _run(command: Sequence[str], environment: Mapping[str, str]) -> int:
        # Windows would neither search the new PATH nor find `npm.cmd` for `npm`.
        program = shutil.which(command[0], path=environment["PATH"])
        if program is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        for number in (signal.SIGINT, signal.SIGBREAK):
            signal.signal(number, lambda *_: None)  # the console also sends it to the command
        return subprocess.call([program, *command[1:]], env=environment)

else:
    FORWARDED = {
        signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2
    }  # fmt: skip

    def _run(command: Sequence[str], environment: Mapping[str, str]) -> int:
        # A signal that is ignored, as with nohup, stays ignored.
        awaited = {each for each in FORWARDED if signal.getsignal(each) is not signal.SIG_IGN}
        awaited.add(signal.SIGCHLD)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # macOS discards it without a handler
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
        unrelated = set(_children())  # the broker, or the `tee` of a shell's `> >(tee log)`
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)

        def prepare() -> None:
            _prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

        # The command inherits this process's inherited descriptors, such as make's jobserver.
        child = subprocess.Popen(command, env=environment, close_fds=False, preexec_fn=prepare)  # noqa: PLW1509 -- this process has one thread
        while child.poll() is None:
            number, is_from_terminal = _next_signal(awaited)
            if number == signal.SIGCHLD:
                _reap_orphans({child.pid, *unrelated})
            elif not is_from_terminal:
                child.send_signal(number)
        _stop_leftovers(unrelated)
        return child.returncode

    def _next_signal(awaited: set[signal.Signals]) -> tuple[int, bool]:
        """Wait for a signal. Return it, and whether the command has received it from a key."""
        keys = {signal.SIGINT, signal.SIGQUIT}
        if sys.platform == "linux":
            info = signal.sigwaitinfo(awaited)
            return info.si_signo, info.si_signo in keys and info.si_code == _SI_KERNEL
        number = signal.sigwait(awaited)  # this does not report the sender
        with suppress(OSError), Path("/dev/tty").open("rb", buffering=0) as terminal:
            return number, number in keys and os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
        return number, False

    def _prctl(option: int, value: int) -> None:
        if sys.platform == "linux":
            with suppress(ImportError):  # some Python builds lack ctypes
                import ctypes  # noqa: PLC0415 -- see above

                ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))

    def _reap_orphans(others: set[int]) -> None:
        """Collect the exit status of adopted processes, so that they do not remain as zombies."""
        for pid in _children().keys() - others:
            os.waitpid(pid, os.WNOHANG)

    def _stop_leftovers(unrelated: set[int]) -> None:
        """Stop the command's background processes, which Linux has made children of this process.

        A daemon that has started its own session, such as tmux or ssh-agent, keeps running.
        """

        def running() -> set[int]:
            _reap_orphans(unrelated)
            left = {pid for pid, each in _children().items() if each == os.getsid(0)} - unrelated
            return set(filter(_may_signal, left))

        stop_processes(running, terminates_new=True)  # each exit may leave further orphans

    def _may_signal(pid: int) -> bool:
        try:
            os.kill(pid, 0)
        except PermissionError:  # started with sudo
            return False
        return True

    def _children() -> dict[int, int]:
        """Return the session ID of each child process by its PID. Empty except on Linux."""
        pid = os.getpid()
        try:
            listed = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
            return {int(each): os.getsid(int(each)) for each in listed}
        except OSError:
            return {}
