"""Reads a consistent copy of a data directory that is closed, served or shared."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from ..errors import LogError, LogLocked
from ..shared.backup import receive_snapshot
from ..shared.connecting import POLL_INTERVAL, STOP_TIMEOUT, try_request
from ..shared.files import is_served
from ..storage.inspection import open_directory
from ..storage.journal.snapshots import Chunk, Chunks, open_closed_log


def read_directory(source: Path) -> Chunks:
    """Yield the chunks of the copy. Raises `LogError` or `OSError`."""
    with ExitStack() as stack:
        yield from _open_when_ready(source, stack)


def _open_when_ready(source: Path, cleanup: ExitStack) -> Iterator[Chunk]:
    """Open a snapshot, after waiting for any broker process that is starting or stopping."""
    end = time.monotonic() + STOP_TIMEOUT
    was_served = True  # One more attempt always follows, in case the process has just exited.
    while True:
        try:
            return _open(source, cleanup)
        except LogLocked as locked:
            if not was_served or time.monotonic() >= end:
                raise LogError(
                    f"{locked}, which does not share it. Add ?shared=true to that program's "
                    "file: URL, or call share() or snapshot() on its Broker"
                ) from None
        was_served = is_served(source)
        time.sleep(POLL_INTERVAL)


def _open(source: Path, cleanup: ExitStack) -> Iterator[Chunk]:
    request = {"service": "backup"}
    if source.is_dir() and (sock := try_request(source.resolve(), request, STOP_TIMEOUT)):
        return receive_snapshot(cleanup.enter_context(sock))
    # Once the files are open, applications may use the directory again. On Windows, the open files
    # would keep them from compacting it.
    with ExitStack() as briefly:
        files = (cleanup if os.name == "nt" else briefly).enter_context(open_directory(str(source)))
        return open_closed_log(files, cleanup)
