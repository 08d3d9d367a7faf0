"""The buffers that still hold messages or unreported failures when the process exits."""

from __future__ import annotations

import os
import sys
from typing import Protocol

from minibroker.common import exits
from minibroker.common.real_time import monotonic


class UnfinishedBuffer(Protocol):
    """A buffer with work to do before the process ends."""

    def _release_if_finished(self) -> None:
        """Leave `unfinished` if all messages are confirmed, without waiting."""

    def _finish_at_exit(self, elapsed: float) -> None:
        """Wait for the messages if possible, and log a loss. `elapsed` seconds are used up."""


unfinished: set[UnfinishedBuffer] = set()
"""Strong references, because the garbage collector would otherwise discard the messages."""
_registered: set[int] = set()
"""The IDs of the processes that have registered the exit handler."""


def prepare_for_exit() -> None:
    """Register the exit handler for a new buffer, and free the buffers that no longer need it."""
    for each in unfinished.copy():
        each._release_if_finished()
    if os.getpid() not in _registered:
        _registered.add(os.getpid())
        exits.at_exit(exits.CLIENTS, _finish_all)
        util = sys.modules.get("multiprocessing.util")
        if util is not None and util.process.parent_process():  # a child skips `atexit` functions
            util.Finalize(None, _finish_all, exitpriority=1)


def _finish_all() -> None:
    started = monotonic()
    while unfinished:
        unfinished.pop()._finish_at_exit(monotonic() - started)


if hasattr(os, "register_at_fork"):  # the messages belong to the parent
    os.register_at_fork(after_in_child=unfinished.clear)
