"""A `_child` module in its own process, controlled through standard input and output."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from ..servers.launchers import ServerProcess

if TYPE_CHECKING:
    from types import ModuleType

__all__ = ["ChildProcess"]

ROOT = Path(__file__).parents[3]
TIMEOUT = 120
"""Seconds to wait for a line of output."""


class ChildProcess:
    """A module that runs with `python -m`, so that it can import the harness."""

    def __init__(self, module: ModuleType, *arguments: object) -> None:
        command = [sys.executable, "-m", module.__name__, *arguments]
        path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(ROOT)]))
        environment = {**os.environ, "PYTHONPATH": path}
        self._running = ServerProcess(command, None, environment, stdin=subprocess.PIPE)
        self.pid: int = self._running.pid

    def send(self, *words: object) -> None:
        """Write a line to the child's standard input."""
        print(*words, file=self._running.process.stdin, flush=True)

    def read(self) -> str:
        """Wait for the child's next line of output, and return it without the line break."""
        line: str = next(self._running.stdout.lines(TIMEOUT), "")
        assert line, f"the child process exited: {self._running.stderr.read()}"
        return line.rstrip()

    def expect(self, expected: str) -> None:
        """Wait for the child's next line of output, and check it."""
        line = self.read()
        assert line == expected, f"the child process printed {line!r}, not {expected!r}"

    def close(self) -> None:
        """Kill the child and its process group."""
        self._running.kill()
