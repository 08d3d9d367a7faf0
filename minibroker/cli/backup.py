"""`minibroker backup`: copies a data directory that is closed, served or shared."""

from __future__ import annotations

import argparse
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from ..common.descriptors import raise_open_file_limit
from ..common.file_urls import directory_of
from ..errors import LogCorrupt, LogError, LogLocked
from ..shared.backup import receive_snapshot
from ..shared.connecting import POLL_INTERVAL, STOP_TIMEOUT, try_request
from ..shared.files import is_served
from ..storage.inspection import check, open_directory
from ..storage.journal.snapshots import Chunk, Chunks, open_closed_log, write_snapshot
from ..storage.segments import FileSystem


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker backup`."""
    parser.description = (
        "Make a consistent copy of a data directory, and verify it. The directory may be closed, "
        "or in use by `minibroker serve` or by shared clients, which keep running. To restore the "
        "copy, stop the programs that use the directory and put the copy in its place."
    )
    parser.epilog = "Exit status: 0 on success, 1 if the data is corrupt, 2 for any other failure."
    parser.add_argument("directory", metavar="DIR", help="the data directory, or its file: URL")
    parser.add_argument("target", metavar="TARGET", help="a new or empty directory, or its URL")
    parser.set_defaults(run=_run)


class _CorruptCopy(LogError):
    """The copy has failed its verification."""


def _run(options: argparse.Namespace) -> int:
    raise_open_file_limit()
    summary: list[str] = []

    def verify(files: FileSystem) -> None:
        report = check(files)
        if report.problems:
            raise _CorruptCopy(report.problems[0])
        summary.extend(report.summary())

    try:
        source, target = Path(directory_of(options.directory)), directory_of(options.target)
        with _exiting_on_sigterm(), closing(_read(source)) as chunks:
            owner = source if source.is_dir() else None
            write_snapshot(target, chunks, owned_like=owner, verify=verify)
    except (LogError, OSError, ValueError) as error:
        is_corrupt = isinstance(error, LogCorrupt | _CorruptCopy)
        cause = f"it is corrupt ({error}); see `minibroker log check`" if is_corrupt else error
        print(f"minibroker: cannot back up {options.directory}: {cause}", file=sys.stderr)
        return 1 if is_corrupt else 2
    print(*summary, f"{source} was backed up to {target}", sep="\n")
    return 0


@contextmanager
def _exiting_on_sigterm() -> Iterator[None]:
    """Turn SIGTERM into an exception, so that the incomplete copy is deleted."""
    with ExitStack() as stack:
        with suppress(ValueError):  # not the main thread
            previous = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
            stack.callback(signal.signal, signal.SIGTERM, previous)
        yield


def _read(source: Path) -> Chunks:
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
