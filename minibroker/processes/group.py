"""Starts a command, captures its output, and ends it together with the processes that it starts."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from ..common.safe_text import safe_message
from .sockets import Ports, holders
from .stopping import STOP_TIMEOUT, send_signal, stop_processes
from .table import Process, descendants, process_tree

type CommandLine = str | Sequence[str | os.PathLike[str]]
CAN_FIND_CHILDREN = sys.platform != "win32"
MAX_OUTPUT = 1 << 20
"""The number of bytes at the end of a command's output that are read."""
_COLOUR = re.compile(r"\x1b\[[0-9;]*[A-Za-z]")
_SHELL_OPERATOR = re.compile(r"[;&|<>\n]")


def describe_exit(status: int) -> str:
    """Return a phrase such as "exited with status 1"."""
    with suppress(ValueError):
        return f"was ended by {signal.Signals(-status).name}"
    return f"exited with status {status}"


@contextmanager
def guarding(group: int, signal_name: str) -> Iterator[None]:
    """Send a signal to a process group if this process is killed within a `with` block."""
    # The end of the pipe wakes the guard.
    command = ["/bin/sh", "-c", f"read _; kill -{signal_name} -{group} 2>/dev/null"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True) as guard:
        try:
            yield
        finally:
            guard.kill()


class Command:
    """A command that can be started several times, with the output of all of its runs.

    Args:
        line: A program with its arguments, or a string for the shell.
        environment: All environment variables.
        directory: The working directory.
    """

    def __init__(
        self,
        line: CommandLine,
        environment: Mapping[str, str],
        directory: str | os.PathLike[str] | None = None,
    ) -> None:
        self.line = line if isinstance(line, str) else [os.fspath(each) for each in line]
        self.name = safe_message(line if isinstance(line, str) else shlex.join(self.line))
        # SIGKILL would discard Python's buffered output.
        self.environment = {"PYTHONUNBUFFERED": "1", **environment}
        self.directory = directory
        descriptor, name = tempfile.mkstemp(prefix="minibroker-", suffix=".log")
        os.close(descriptor)
        self.output_file = Path(name)
        self._final_output: str | None = None

    def size(self) -> int:
        """Return the number of bytes in the output so far."""
        return self.output_file.stat().st_size

    def output(self, lines: int | None = None, start: int = 0) -> str:
        """Return the last `lines` lines of the standard output and error after the byte `start`."""
        if (text := self._final_output) is None:
            with self.output_file.open("rb") as file:
                file.seek(max(self.size() - MAX_OUTPUT, start))
                text = _COLOUR.sub("", file.read().decode(errors="replace"))
        rows = text.splitlines()
        if lines is not None and len(rows) > lines:
            rows = ["...", *rows[-lines:]]
        return "\n".join(rows)

    def close(self) -> None:
        """Delete the output file. `output` keeps working, without its `start`."""
        self._final_output = self.output()
        with suppress(OSError):  # on Windows, a dying process may still have it open
            self.output_file.unlink()

    def __str__(self) -> str:
        return f"`{self.name}`"


def _replacing_shell(command: Command) -> str | list[str]:
    """Return a line with `exec` if it only starts one program, which some shells do not imply.

    If the shell were killed with that program, it could not reap it. In a container, the program
    would then stay a zombie, and its PID file would still appear to be in use.
    """
    line = command.line
    if not isinstance(line, str) or _SHELL_OPERATOR.search(line):
        return line
    is_program = shutil.which(line.strip().partition(" ")[0], path=command.environment.get("PATH"))
    return f"exec {line}" if is_program else line


class ProcessGroup:
    """One run of a command, in a session of its own, or in a job object on Windows. Thread-safe.

    Raises:
        OSError: The command cannot be started.
    """

    def __init__(self, command: Command) -> None:
        self.command = command
        self._cleanup = ExitStack()
        self._has_ended = False
        """Whether all processes have exited, so that their IDs may belong to others."""
        line, flags = command.line, 0
        if sys.platform == "win32":  # pragma: no cover -- Windows
            from .windows import START_FLAGS, Job  # noqa: PLC0415 -- Windows only

            flags = START_FLAGS
            if not isinstance(line, str):  # Windows would not find `npm.cmd` for `npm`
                program = shutil.which(line[0], path=command.environment.get("PATH"))
                line = [program or line[0], *line[1:]]
        else:
            line = _replacing_shell(command)
        with command.output_file.open("ab") as output:
            self.leader = subprocess.Popen(
                line,
                shell=isinstance(line, str),
                cwd=command.directory,
                env=command.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                creationflags=flags,
            )
        try:
            if sys.platform == "win32":  # pragma: no cover -- Windows
                self._job = Job(self.leader)
            else:
                self._cleanup.enter_context(guarding(self.leader.pid, "KILL"))
        except BaseException:
            self.leader.kill()
            self.leader.wait()
            raise

    def members(self, known: Iterable[Process] = ()) -> list[Process]:
        """Return the live processes, including any in the sessions of `known` processes."""
        if self._has_ended:
            return []
        if sys.platform == "win32":  # pragma: no cover -- Windows
            return [Process(pid, 0, "R", "") for pid in self._job.pids()]
        return process_tree({self.leader.pid, *(each.session for each in known)})

    def holder_of(self, ports: Ports) -> int | None:
        """Return the member that has opened a socket, and not a child that has inherited it."""
        members = self.members()
        found = holders([each.pid for each in members], ports)
        return next((it.pid for it in members if it.pid in found and it.parent not in found), None)

    def descendants_of(self, ancestors: set[int]) -> list[Process]:
        """Return the descendants of some members. The list is empty on Windows."""
        return descendants(ancestors, self.members())

    def kill(self, members: Iterable[Process] | None = None) -> None:
        """Send SIGKILL to some members, or to all, without waiting for their end."""
        if sys.platform == "win32":  # pragma: no cover -- Windows
            if members is None:
                self._job.kill()
        elif not self._has_ended:
            if members is None:
                # This ends the work at once, but keeps the parents by which members are found.
                with suppress(OSError):
                    os.killpg(self.leader.pid, signal.SIGSTOP)
                members = self.members()
            send_signal(signal.SIGKILL, (each.pid for each in members))

    def stop(self, timeout: float = STOP_TIMEOUT) -> None:
        """Send SIGTERM, and SIGKILL after `timeout` seconds. Block until all members have ended."""
        members: list[Process] = []

        def running() -> set[int]:
            members[:] = self.members(members)
            return {each.pid for each in members}

        try:
            stop_processes(running, timeout, kill=self.kill)
        finally:
            with suppress(subprocess.TimeoutExpired):
                self.leader.wait(STOP_TIMEOUT)
            self._has_ended = True
            self._cleanup.close()
