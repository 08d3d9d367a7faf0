"""Runs a program in a child process, whose signal handlers no other test has wrapped."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

from ..support.waiting import TIMEOUT

PRELUDE = """\
import os, signal, sys
from orders import Orders, expecting, sending, sigint
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
"""


class Programs:
    """Runs programs in `folder`, with the names from `orders.py`."""

    def __init__(self, folder, *, with_broker=True):
        self.folder = folder
        shutil.copy(Path(__file__).with_name("orders.py"), folder)
        self._environment = {**os.environ, "WITHOUT_BROKER": "0" if with_broker else "1"}

    def run(self, source, *arguments, first="", commands="", **environment):
        """Write `source` to program.py, run Python, and return the completed process.

        Args:
            source: The program.
            arguments: Python's arguments, if it should not simply run the program.
            first: A line that precedes all imports.
            commands: The standard input.
            environment: Additional environment variables.
        """
        text = f"{first}\n{PRELUDE}{dedent(source)}"
        (self.folder / "program.py").write_text(text, encoding="utf-8")
        return subprocess.run(
            [sys.executable, *(arguments or ["program.py"])],
            cwd=self.folder,
            env=self._environment | environment,
            input=commands,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )

    def output(self, source, *arguments, **options):
        """Run a program that must succeed without a warning, and return the lines it printed."""
        done = self.run(source, *arguments, **options)
        assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
        return done.stdout.splitlines()
