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


def session_processes(session: int | None) -> list[Process]:
    """Return the live processes of a session, or all, ordered by ID. Empty on Windows."""
    rows = from_proc(session) if sys.platform == "linux" else from_ps(session)
    return sorted(each for each in rows if each.state != "Z")


def process_tree(sessions: Collection[int]) -> list[Process]:
    """Return the live processes of some sessions, and their descendants in other sessions."""
    table = session_processes(None)
    members = [each for each in table if each.session in sessions]
    return members + descendants({each.pid for each in members}, table)


def descendants(ancestors: Collection[int], table: Iterable[Process]) -> list[Process]:
    """Return the descendants of some processes, without those processes themselves."""
    others = [each for each in table if each.pid not in ancestors]
    children = [each for each in others if each.parent in ancestors]
    return children and children + descendants({each.pid for each in children}, others)


def from_proc(session: int | None) -> Iterator[Process]:
    """Yield processes on Linux, where a container may not have `ps`.

    Without a session, the commands are omitted: reading that of a stuck process can block.
    """
    for folder in Path("/proc").iterdir():
        with suppress(OSError, ValueError):  # it has exited, or is no process
            pid = int(folder.name)
            if session in {None, own := _session_of(pid)}:
                state, parent, *_ = (folder / "stat").read_bytes().rpartition(b")")[2].split()
                words = (folder / "cmdline").read_bytes() if session else b""
                command = os.fsdecode(words.replace(b"\0", b" ")).strip()
                yield Process(pid, int(parent), state.decode(), command, own)


def from_ps(session: int | None) -> Iterator[Process]:
    """Yield processes as `ps` lists them. Raises `OSError`."""
    if os.name == "nt":
        return
    command = ["/bin/ps", "-A", "-ww", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "args="]
    for line in subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout.splitlines():
        pid, parent, state, *words = os.fsdecode(line).split()
        with suppress(OSError):  # it has exited
            if session in {None, own := _session_of(int(pid))}:
                yield Process(int(pid), int(parent), state[0], " ".join(words), own)


def _session_of(pid: int) -> int:
    return 0 if sys.platform == "win32" else os.getsid(pid)
