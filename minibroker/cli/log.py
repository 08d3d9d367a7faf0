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
from typing import TypeAlias

from ..common.userfiles import expanded
from ..errors import LogError, LogLocked, LogVersionUnknown
from ..storage.inspection import DiskArchive, NotALog, check, dump, open_directory, repair
from ..storage.inspection.dump import BODY_BYTES
from ..storage.segments import FileSystem
from . import count

Command: TypeAlias = Callable[[FileSystem, argparse.Namespace], int]

FINE, BAD, UNREADABLE = 0, 1, 2


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `minibroker log`."""
    parser.description = "The log of a broker that is not running: Broker(data=DIR)."
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)

    def add(name: str, command: Command, what: str, status: str) -> argparse.ArgumentParser:
        epilog = f"Exit status: {status}, 2 if it cannot be looked at."
        description = f"{what[0].upper()}{what[1:]}."
        added = commands.add_parser(name, help=what, description=description, epilog=epilog)
        added.add_argument(
            "directory",
            type=expanded,
            metavar="DIR",
            help="the directory given to Broker(data=...)",
        )
        added.set_defaults(run=partial(_run, command))
        return added

    what = "read all of it and say what is damaged; changes nothing"
    add("check", _check, what, "0 if it is whole, 1 if it is damaged")

    what = "print its records as lines of JSON; changes nothing"
    dumping = add("dump", _dump, what, "0 if all of it could be read, 1 if not")
    dumping.add_argument(
        "--all",
        action="store_true",
        help="everything that is there, not only the newest checkpoint and what came after it",
    )
    dumping.add_argument(
        "--body-bytes",
        type=count,
        default=BODY_BYTES,
        metavar="N",
        help="how much of each body is printed, in base64 (default: %(default)s bytes)",
    )

    what = "make it whole again; what is removed is kept beside it"
    repairing = add("repair", _repair, what, "0 if it is whole now, 1 if it could not be repaired")
    repairing.add_argument(
        "--dry-run", action="store_true", help="only say what would be lost, and change nothing"
    )


def _run(command: Command, options: argparse.Namespace) -> int:
    try:
        with open_directory(options.directory) as files:
            return command(files, options)
    except BrokenPipeError:
        raise
    except (NotALog, LogLocked, LogVersionUnknown) as error:
        return _say(f"{error}", UNREADABLE)
    except OSError as error:
        return _say(f"{options.directory} cannot be read: {error}", UNREADABLE)


def _say(text: str, status: int) -> int:
    print(f"minibroker: {text}", file=sys.stderr)
    return status


def _check(files: FileSystem, options: argparse.Namespace) -> int:
    report = check(files)
    for line in (*report.problems, *report.summary()):
        print(line)
    print(f"{options.directory} is {'damaged' if report.problems else 'whole'}")
    return BAD if report.problems else FINE


def _dump(files: FileSystem, options: argparse.Namespace) -> int:
    status = FINE
    for shown in dump(files, everything=options.all, body_bytes=options.body_bytes):
        print(json.dumps(shown, ensure_ascii=sys.stdout.encoding not in {None, "utf-8"}))
        if "damaged" in shown:
            status = BAD
    return status


def _repair(files: FileSystem, options: argparse.Namespace) -> int:
    archive = DiskArchive(options.directory, datetime.now(UTC))
    try:
        done = repair(files, archive, secrets.token_bytes(16), dry_run=options.dry_run)
    except LogVersionUnknown:
        raise
    except (LogError, OSError) as error:
        return _say(f"{options.directory} could not be repaired: {error}", BAD)
    if not done.problems:
        print(f"{options.directory} is whole: nothing to do")
        return FINE
    for line in done.lines():
        print(line)
    if options.dry_run:
        print(f"nothing was changed; the log as it is would go to {archive.name}")
    else:
        print(f"{options.directory} is whole now; the log as it was is in {archive.name}")
    return FINE
