"""A publisher process and a consumer process that use the same library and broker."""

from __future__ import annotations

from itertools import count

from . import process_pair_child
from .child_process import ChildProcess

__all__ = ["ProcessPair"]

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

    def prepare(self, number: int, size: int = 0) -> None:
        """Prepare `number` messages that differ, or with `size`, plain bodies of that size."""
        self._step(f"{number} {size}", "ready")

    def transfer(self) -> None:
        """Publish the prepared messages, and wait until the last one is acked."""
        self._step("start", "done")

    def close(self) -> None:
        """Stop both processes."""
        self._publisher.close()
        self._consumer.close()

    def _step(self, line: str, reply: str) -> None:
        for child in (self._consumer, self._publisher):
            child.send(line)
        for child in (self._publisher, self._consumer):
            child.expect(reply)


def _child(library: str, role: str, url: str, queue: str) -> ChildProcess:
    child = ChildProcess(process_pair_child, library, role, url, queue)
    child.expect("connected")
    return child
