"""Finds the processes that have a TCP socket open. One's own processes require no privileges."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

TABLE_READS = 3
"""Linux can omit a row from its table of sockets if another socket closes during the read."""


class Ports(NamedTuple):
    """The two ends of a TCP socket."""

    local: int
    remote: int = 0
    """0 for a listening socket."""


def holders(pids: Collection[int], ports: Ports) -> set[int]:
    """Return the processes among `pids` that have a socket open. Raises `OSError`."""
    if sys.platform == "win32":  # pragma: no cover -- Windows
        from .windows import tcp_sockets  # noqa: PLC0415 -- Windows only

        return {pid for pid, *ends in tcp_sockets() if pid in pids and Ports(*ends) == ports}
    return from_proc(pids, ports) if sys.platform == "linux" else from_lsof(pids, ports)


def from_proc(pids: Collection[int], ports: Ports) -> set[int]:
    """Implement `holders` on Linux, where a container may not have `lsof`."""
    links = next(filter(None, (_links_to(ports) for _ in range(TABLE_READS))), set[str]())
    found = set()
    for pid in pids if links else ():
        with suppress(OSError):  # the process has exited
            if not links.isdisjoint(map(_target_of, Path(f"/proc/{pid}/fd").iterdir())):
                found.add(pid)
    return found


def _links_to(ports: Ports) -> set[str]:
    """Return the names of the matching sockets, as the links in `/proc/PID/fd` show them."""
    tables = filter(Path.exists, map(Path, ("/proc/net/tcp", "/proc/net/tcp6")))
    rows = (line.split() for table in tables for line in table.read_text().splitlines()[1:])
    local, remote = (f":{each:04X}" for each in ports)
    return {f"socket:[{it[9]}]" for it in rows if it[1].endswith(local) and it[2].endswith(remote)}


def _target_of(link: Path) -> str:
    with suppress(OSError):  # the descriptor has been closed
        return str(link.readlink())
    return ""


def from_lsof(pids: Collection[int], ports: Ports) -> set[int]:
    """Implement `holders` with `lsof`, which is part of macOS."""
    if not pids:
        return set()
    program = shutil.which("lsof") or "/usr/sbin/lsof"
    selection = ["-a", "-p", ",".join(map(str, pids)), f"-iTCP:{ports.local}"]
    done = subprocess.run([program, "-nPw", "-Fpn", *selection], capture_output=True, check=False)
    found, pid = set(), 0
    for line in os.fsdecode(done.stdout).splitlines():
        if line.startswith("p"):
            pid = int(line[1:])
        elif line.startswith("n"):
            ends = [int(each.rpartition(":")[2]) for each in line.split("->")]
            found.update([pid] * (Ports(*ends) == ports))
    return found
