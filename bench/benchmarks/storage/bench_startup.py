"""Compares the CPU time of a short program that opens a queue on disk and puts one message.

Each turn is a new interpreter, so the time includes Python's start, the imports and the exit.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from ...harness.race import Contender, Race

if TYPE_CHECKING:
    from ...conftest import RunRace

PUT = """
from minibroker_client import Connection
with Connection(f"file://{path}") as connection:
    connection.SimpleQueue("jobs").put("job")
"""
SEND = """
from minibroker_client import JobClient
with JobClient(f"file://{path}") as client:
    client.send("jobs", "job")
"""
HUEY = """
import sys
sys.modules.update(redis=None, gevent=None)  # Optional, but imported if installed.
from huey import SqliteHuey
SqliteHuey(filename=path).storage.enqueue(b"job")
"""
PEERS = {
    "huey": HUEY,
    "litequeue": "from litequeue import LiteQueue; LiteQueue(path).put('job')",
}


def _cpu_time_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class _Program(Contender):
    """A contender that runs in a child process and is timed by that process's CPU time."""

    def turn(self, clock: Callable[[], float] = _cpu_time_of_children) -> None:
        super().turn(clock)


def _program(name: str, source: str, directory: Path) -> _Program:
    # An installed package has bytecode files. The warm-up writes them for all contenders alike.
    environment = {**os.environ, "PYTHONPYCACHEPREFIX": str(directory / "bytecode")}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    numbers = count()

    def run() -> None:
        path = str(directory / f"{name}-{next(numbers)}")
        command = [sys.executable, "-c", f"path = {path!r}\n{source}"]
        subprocess.run(command, check=True, env=environment)

    return _Program(name, run, 1)


@pytest.mark.parametrize(("call", "source"), [("put", PUT), ("send", SEND)], ids=["put", "send"])
def bench_import_open_and_put(run_race: RunRace, directory: Path, call: str, source: str) -> None:
    """Start Python, import the library, open a new queue on disk and put one message."""
    ours = _program("minibroker", source, directory)
    peers = [_program(name, each, directory) for name, each in PEERS.items()]
    run_race(Race(f"start, open and {call}, CPU", ours, *peers), rounds=11)
