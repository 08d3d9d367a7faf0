"""`minibroker log check`, `dump` and `repair`: arguments and output.

The operations themselves are in `minibroker.storage.inspection`.
"""

from __future__ import annotations

import argparse
import json
import secrets
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial

from ..common.file_urls import directory_of
from ..errors import LogError, LogLocked, LogVersionUnknown
from ..shared import stop_if_idle
from ..storage.inspection import DiskArchive, NotALog, check, dump, open_directory, repair
from ..storage.inspection.dump import BODY_BYTES
from ..storage.segments.filesystem import FileSystem
from . import count

type Command = Callable[[FileSystem, argparse.Namespace], int]

EXIT_OK, EXIT_CORRUPT, EXIT_UNREADABLE = 0, 1, 2


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `minibroker log`."""
    parser.description = (
        "Inspect or repair the append-only log in the data directory of a stopped broker."
    )
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)

    def add(name: str, command: Command, what: str, status: str) -> argparse.ArgumentParser:
        epilog = f"Exit status: {status}, 2 if the log cannot be opened."
        description = f"{what[0].upper()}{what[1:]}."
        added = commands.add_parser(name, help=what, description=description, epilog=epilog)
        added.add_argument(
            "directory",
            metavar="DIR",
            help="the data directory, as passed to --data or Broker(data=...), or its URL",
        )
        added.set_defaults(run=partial(_run, command))
        return added

    what = "verify the whole log and report any corruption (read-only)"
    add("check", _check, what, "0 if the log is intact, 1 if it is corrupt")

    what = "print the log's records as JSON lines (read-only)"
    dumping = add("dump", _dump, what, "0 if every record could be read, 1 if not")
    dumping.add_argument(
        "--all",
        action="store_true",
        help="dump all records, not only the latest checkpoint and the records after it",
    )
    dumping.add_argument(
        "--body-bytes",
        type=count,
        default=BODY_BYTES,
        metavar="N",
        help="number of bytes of each message body to print, in base64 (default: %(default)s)",
    )

    what = "repair a corrupt log, keeping a backup of the original"
    repairing = add(
        "repair", _repair, what, "0 if the log is intact afterwards, 1 if it could not be repaired"
    )
    repairing.add_argument(
        "--dry-run",
        action="store_true",
        help="report the data that would be lost, but change nothing",
    )


def _run(command: Command, options: argparse.Namespace) -> int:
    try:
        options.directory = directory_of(options.directory)
    except ValueError as error:
        return _fail(f"{error}", EXIT_UNREADABLE)
    stop_if_idle(options.directory)
    try:
        with open_directory(options.directory) as files:
            return command(files, options)
    except BrokenPipeError:
        raise
    except (NotALog, LogLocked, LogVersionUnknown) as error:
        return _fail(f"{error}", EXIT_UNREADABLE)
    except LogError as error:
        return _fail(f"{options.directory} is corrupt: {error}", EXIT_CORRUPT)
    except OSError as error:
        return _fail(f"{options.directory} cannot be read: {error}", EXIT_UNREADABLE)


def _fail(text: str, status: int) -> int:
    print(f"minibroker: {text}", file=sys.stderr)
    return status


def _check(files: FileSystem, options: argparse.Namespace) -> int:
    report = check(files)
    for line in (*report.problems, *report.summary()):
        print(line)
    print(f"{options.directory} is {'corrupt' if report.problems else 'intact'}")
    return EXIT_CORRUPT if report.problems else EXIT_OK


def _dump(files: FileSystem, options: argparse.Namespace) -> int:
    status = EXIT_OK
    for record in dump(files, everything=options.all, body_bytes=options.body_bytes):
        print(json.dumps(record, ensure_ascii=sys.stdout.encoding not in {None, "utf-8"}))
        if "damaged" in record:
            status = EXIT_CORRUPT
    return status


def _repair(files: FileSystem, options: argparse.Namespace) -> int:
    archive = DiskArchive(options.directory, datetime.now(UTC))
    try:
        done = repair(files, archive, secrets.token_bytes(16), dry_run=options.dry_run)
    except LogVersionUnknown:
        raise
    except (LogError, OSError) as error:
        return _fail(f"{options.directory} could not be repaired: {error}", EXIT_CORRUPT)
    if not done.problems:
        print(f"{options.directory} is intact: nothing to repair")
        return EXIT_OK
    for line in done.lines():
        print(line)
    if options.dry_run:
        print(f"nothing was changed; a repair would back up the original log to {archive.name}")
    else:
        print(f"{options.directory} was repaired; the original log is backed up in {archive.name}")
    return EXIT_OK
