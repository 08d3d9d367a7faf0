"""`minibroker backup`: copies a data directory that is closed, served or shared."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from ..admin.backup_source import read_directory
from ..common.descriptors import raise_open_file_limit
from ..common.file_urls import directory_of
from ..errors import LogCorrupt, LogError
from ..storage.inspection import check
from ..storage.journal.snapshots import write_snapshot
from ..storage.segments.filesystem import FileSystem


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
        with _exiting_on_sigterm(), closing(read_directory(source)) as chunks:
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
