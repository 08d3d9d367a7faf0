"""A publisher process and a consumer process that use the same library and broker."""

from __future__ import annotations

import subprocess
import sys
from itertools import count
from pathlib import Path

__all__ = ["ProcessPair"]

CHILD = Path(__file__).parent / "process_pair_child.py"
_numbers = count(1)


class ProcessPair:
    """A started publisher and consumer process. `transfer` sends messages between them."""

    def __init__(self, library: str, url: str) -> None:
        queue = f"bench-{next(_numbers)}"
        self._consumer = _child(library, "consume", url, queue)
        self._publisher = _child(library, "publish", url, queue)

    @property
    def processes(self) -> dict[str, int]:
        """The process ids by role."""
        return {"publisher": self._publisher.pid, "consumer": self._consumer.pid}

    def transfer(self, number: int, size: int = 100) -> None:
        """Publish `number` messages of `size` bytes, and wait until the last one is acked."""
        for child in (self._consumer, self._publisher):
            assert child.stdin is not None
            child.stdin.write(f"{number} {size}\n")
            child.stdin.flush()
        for child in (self._publisher, self._consumer):
            assert child.stdout is not None
            assert child.stdout.readline(), "a child process exited unexpectedly"

    def close(self) -> None:
        """Stop both processes."""
        for child in (self._publisher, self._consumer):
            assert child.stdin is not None
            child.stdin.close()
            child.terminate()
            child.wait()
            assert child.stdout is not None
            child.stdout.close()


def _child(library: str, role: str, url: str, queue: str) -> subprocess.Popen[str]:
    child = subprocess.Popen(
        [sys.executable, str(CHILD), library, role, url, queue],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
    )  # fmt: skip
    assert child.stdout is not None
    assert child.stdout.readline() == "ready\n", f"{library} {role} did not start"
    return child
