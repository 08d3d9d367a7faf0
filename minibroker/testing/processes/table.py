"""Lists processes, from `/proc` on Linux and with `ps` on other Unix systems."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Collection, Iterable, Iterator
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
    session: int = 0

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
    return [each for each in _live_processes() if each.session == session]


def process_tree(sessions: Collection[int]) -> list[Process]:
    """Return the live processes of some sessions, and their descendants in other sessions."""
    table = _live_processes()
    members = [each for each in table if each.session in sessions]
    return members + descendants({each.pid for each in members}, table)


def descendants(ancestors: Collection[int], table: Iterable[Process]) -> list[Process]:
    """Return the descendants of some processes, without those processes themselves."""
    others = [each for each in table if each.pid not in ancestors]
    children = [each for each in others if each.parent in ancestors]
    return children and children + descendants({each.pid for each in children}, others)


def _live_processes() -> list[Process]:
    rows = from_proc() if sys.platform == "linux" else from_ps()
    return sorted(each for each in rows if each.state != "Z")


def from_proc() -> Iterator[Process]:
    """Yield all processes on Linux, where a container may not have `ps`."""
    for folder in Path("/proc").iterdir():
        if folder.name.isdecimal():
            with suppress(OSError, ValueError):  # the process has exited
                fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
                state, parent, _, session = fields[:4]
                command = os.fsdecode((folder / "cmdline").read_bytes().replace(b"\0", b" "))
                pid = int(folder.name)
                yield Process(pid, int(parent), state.decode(), command.strip(), int(session))


def from_ps() -> Iterator[Process]:
    """Yield all processes as `ps` lists them. Raises `OSError`."""
    if sys.platform == "win32":
        return
    command = ["/bin/ps", "-A", "-ww", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "args="]
    for line in subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout.splitlines():
        pid, parent, state, *words = os.fsdecode(line).split()
        with suppress(OSError):  # the process has exited
            yield Process(int(pid), int(parent), state[0], " ".join(words), os.getsid(int(pid)))
