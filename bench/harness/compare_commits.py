"""Compares two versions of the project by running the same cases in turns within one run."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from .compare_commits_child import BACKLOG_CASES, CASES, OUTBOX_CASES
from .race import Contender, Race, Result

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

__all__ = ["COMMIT", "HERE", "RELEASE", "compare", "extract", "search_path"]

HERE = Path(__file__).resolve().parents[2]
RELEASE, COMMIT = "0.7.0", "fd4aa0e3"
"""The release that benchmarks compare this checkout with, and its commit."""
CHILD = Path(__file__).with_name("compare_commits_child.py")
ROUNDS = 9
MESSAGES = 3000
OUTBOX_MESSAGES = 500
"""Fewer, because each message may wait for a sync."""


def extract(revision: str, tree: Path) -> None:
    """Write the source of a commit to an existing directory."""
    packed = subprocess.run(
        ["git", "archive", revision, "minibroker", "client"], cwd=HERE, check=True,
        stdout=subprocess.PIPE,
    )  # fmt: skip
    subprocess.run(["tar", "-x"], cwd=tree, input=packed.stdout, check=True)


def search_path(tree: Path) -> str:
    """Return the value of `PYTHONPATH` that selects a source tree."""
    return os.pathsep.join(str(path) for path in (tree, tree / "client"))


class Version:
    """A subprocess that runs workloads on one source tree of the project."""

    def __init__(self, tree: Path) -> None:
        paths = search_path(tree)
        self._child = subprocess.Popen(
            [sys.executable, str(CHILD)], env={**os.environ, "PYTHONPATH": paths}, cwd=tree,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip

    def run(self, case: str, number: int) -> None:
        """Run a case with `number` messages. Raises `RuntimeError` if the subprocess has exited."""
        assert self._child.stdin is not None
        assert self._child.stdout is not None
        self._child.stdin.write(f"{case} {number}\n")
        self._child.stdin.flush()
        if not self._child.stdout.readline():
            raise RuntimeError(f"{case}: the child process exited unexpectedly")

    def close(self) -> None:
        """Stop the subprocess."""
        self._child.communicate()


def compare(revision: str, words: Iterable[str]) -> Iterator[Result]:
    """Yield this checkout's speedup over a commit, for each case that matches one of `words`."""
    cases = [*CASES, *BACKLOG_CASES, *OUTBOX_CASES]
    wanted = [case for case in cases if not words or any(word in case for word in words)]
    with ExitStack() as stack:
        tree = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        extract(revision, tree)
        ours, theirs = Version(HERE), Version(tree)
        stack.callback(ours.close)
        stack.callback(theirs.close)
        for case in wanted:
            number = OUTBOX_MESSAGES if case in OUTBOX_CASES else MESSAGES
            race = Race(
                case,
                Contender("this checkout", partial(ours.run, case, number), number),
                Contender(revision, partial(theirs.run, case, number), number),
            )
            race.warm_up()
            for _ in range(ROUNDS):
                race.get_ready()
                race.ours.turn()
            yield from race.finish()
