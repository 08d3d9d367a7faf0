"""Lists the processes of a session, from `/proc` on Linux and with `ps` on other Unix systems."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class Process(NamedTuple):
    """A row of the process table."""

    pid: int
    parent: int
    state: str
    """The first letter of the state that `ps` shows."""
    command: str

    @property
    def is_sleeping(self) -> bool:
        """Whether the process is blocked, and waits for neither a processor nor a disk."""
        return self.state in "SI"

    @property
    def program(self) -> str:
        """The program's name, without its directory."""
        return Path(self.command.partition(" ")[0]).name


def session_processes(session: int) -> list[Process]:
    """Return the live processes of a session, ordered by ID. The list is empty on Windows."""
    rows = from_proc(session) if sys.platform == "linux" else from_ps(session)
    return sorted(each for each in rows if each.state != "Z")


def from_proc(session: int) -> Iterator[Process]:
    """Yield a session's processes on Linux, where a container may not have `ps`."""
    for folder in Path("/proc").iterdir():
        if folder.name.isdecimal() and _is_in_session(int(folder.name), session):
            with suppress(OSError):  # the process has exited
                state, parent, *_ = (folder / "stat").read_bytes().rpartition(b")")[2].split()
                command = os.fsdecode((folder / "cmdline").read_bytes().replace(b"\0", b" "))
                yield Process(int(folder.name), int(parent), state.decode(), command.strip())


def from_ps(session: int) -> Iterator[Process]:
    """Yield a session's processes as `ps` lists them. Raises `OSError`."""
    if os.name == "nt":
        return
    command = ["/bin/ps", "-A", "-ww", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "args="]
    for line in subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout.splitlines():
        pid, parent, state, *words = os.fsdecode(line).split()
        if _is_in_session(int(pid), session):
            yield Process(int(pid), int(parent), state[0], " ".join(words))


def _is_in_session(pid: int, session: int) -> bool:
    with suppress(OSError):
        return sys.platform != "win32" and os.getsid(pid) == session
    return False
