"""`minibroker definitions export` and `import`, and the loader for `serve --definitions`.

A running broker (MiniBroker or RabbitMQ) is accessed through its HTTP API, a stopped one through
its data directory (`--data`).
"""

from __future__ import annotations

import argparse
import json
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any

from ..broker.broker import Broker
from ..common.file_urls import directory_of
from ..common.userfiles import expand_home, read_limited, write_private
from ..errors import MiniBrokerError
from ..management.definitions import (
    Changes,
    DefinitionsError,
    export_definitions,
    import_definitions,
    read_definitions,
)
from ..management.definitions.reading import MAX_FILE_SIZE
from ..shared import stop_if_idle
from ..storage.inspection.scratch_copy import ScratchCopy
from ..storage.segments.segment import has_older_format
from .option_table import OptionError
from .remote.api import (
    DEFAULT_URL,
    URL_HELP,
    URL_VARIABLE,
    Api,
    NotFound,
    RequestRejected,
    Unreachable,
)
from .remote.text import print_json

EPILOG = f"""The broker's address is taken from --url, then from the {URL_VARIABLE} environment
variable, and defaults to {DEFAULT_URL}. Exit status: 0 on success, 1 if the definitions were
rejected, 2 for a usage error or an unreachable broker."""
logger = logging.getLogger("minibroker.serve")


def import_files(broker: Broker, path: str) -> tuple[set[str], set[str]]:
    """Import a definitions file, or every `*.json` file of a directory in name order, for `serve`.

    The caller logs the inactive settings, together with those in the data directory.

    Returns:
        The names of the users and the names of the virtual hosts that the files define.

    Raises:
        OptionError: A file cannot be read or imported.
    """
    location = Path(path)
    users: set[str] = set()
    vhosts: set[str] = set()
    for file in sorted(location.glob("*.json")) if location.is_dir() else [location]:
        definitions = _read(str(file))
        try:
            changes = import_definitions(broker, definitions, log_inactive=False)
        except DefinitionsError as error:
            raise OptionError(f"{file}: {error}") from None
        if definitions.get("original_vhost_name") is None:  # otherwise neither is imported
            users |= {user["name"] for user in definitions.get("users") or ()}
            vhosts |= {vhost["name"] for vhost in definitions.get("vhosts") or ()}
        logger.info("imported definitions from %s: %s", file, changes)
        for text in changes.left_out:
            logger.warning("%s: %s", file, text)
    if not broker.users.by_name and broker.users.implicit_guest:
        logger.info("the definitions contain no users, so guest can log in with the password guest")
    return users, vhosts


def _read(path: str) -> dict[str, Any]:
    """Read a definitions file; `-` is standard input. Raises `OptionError`."""
    try:
        with (
            nullcontext(sys.stdin.buffer)
            if path == "-"
            else Path(expand_home(path)).open("rb") as file
        ):
            return read_definitions(read_limited(file, MAX_FILE_SIZE))
    except OSError as error:
        raise OptionError(f"{path} cannot be read: {error.strerror or error}") from None
    except ValueError as error:
        raise OptionError(f"{path}: {error}") from None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the `export` and `import` subcommands and their arguments."""
    parser.description = (
        "Export or import a broker's users, virtual hosts, permissions, policies, queues, "
        "exchanges and bindings. Works with MiniBroker and RabbitMQ, which use the same file "
        "format."
    )
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)
    exporting = commands.add_parser("export", help="write the definitions to a file", epilog=EPILOG)
    exporting.add_argument(
        "file", nargs="?", default="-", help="the output file (default: standard output)"
    )
    exporting.set_defaults(run=partial(_run, _export))
    importing = commands.add_parser(
        "import",
        help="import a definitions file, completely or not at all",
        description="Import a definitions file and print the changes. If any item is invalid, "
        "nothing is imported. Existing queues, exchanges and bindings are not modified.",
        epilog=EPILOG,
    )
    importing.add_argument("file", help="the input file, or - for standard input")
    importing.add_argument(
        "--dry-run", action="store_true", help="print the changes without applying them"
    )
    importing.set_defaults(run=partial(_run, _import))
    for each in (exporting, importing):
        each.add_argument("--url", metavar="URL", help=URL_HELP)
        each.add_argument(
            "--data", metavar="DIR", help="use the data directory of a stopped broker"
        )
        each.add_argument(
            "--vhost", metavar="NAME", help="export from or import into one virtual host"
        )


def _run(run: Callable[[argparse.Namespace], None], options: argparse.Namespace) -> int:
    """Run a subcommand and return its exit status, printing any error as one line."""
    try:
        run(options)
    except (DefinitionsError, RequestRejected) as error:
        status, reason = 1, str(error)
    except KeyError as error:
        status, reason = 2, error.args[0]
    except (MiniBrokerError, OSError, Unreachable, ValueError) as error:
        status, reason = 2, str(error)
    else:
        return 0
    print(f"minibroker definitions: {reason}", file=sys.stderr)
    return status


def _export(options: argparse.Namespace) -> None:
    if options.data is None:
        found = Api(options.url).get("definitions", *_vhost(options))
    else:
        with _open_data_directory(options.data, reading=True) as broker:
            found = export_definitions(broker, options.vhost)
    if options.file == "-":
        print_json(found)
    else:
        text = json.dumps(found, indent=2, ensure_ascii=False) + "\n"
        write_private(expand_home(options.file), text.encode())


def _import(options: argparse.Namespace) -> None:
    definitions = _read(options.file)
    if options.data is None:
        changes = _send(options, definitions)
    else:
        with _open_data_directory(options.data, reading=options.dry_run) as broker:
            changes = import_definitions(
                broker, definitions, options.vhost, dry_run=options.dry_run, log_inactive=False
            )
    for line in () if changes is None else changes.lines():
        print(line)
    print("imported" if changes is None else changes)  # RabbitMQ does not report the changes.


def _send(options: argparse.Namespace, definitions: dict[str, Any]) -> Changes | None:
    """Import definitions over the HTTP API; return `None` if the broker does not report changes."""
    kind = "definitions-preview" if options.dry_run else "definitions"
    query = {"changes": "true", "inactive": "true"}
    try:
        answer = Api(options.url, initialize=not options.dry_run).request(
            "POST", kind, *_vhost(options), body=definitions, query=query
        )
    except NotFound:
        if options.dry_run and options.vhost is None:
            raise RequestRejected("this broker does not support --dry-run") from None
        raise
    return None if answer is None else Changes(**answer)


def _vhost(options: argparse.Namespace) -> tuple[str, ...]:
    return () if options.vhost is None else (options.vhost,)


@contextmanager
def _open_data_directory(path: str, reading: bool) -> Iterator[Broker]:
    """Open the broker stored in an existing data directory. With `reading`, keep its format.

    Raises `OptionError` if the directory does not exist, because creating a new broker is never
    intended here.
    """
    location = Path(directory_of(path))
    if not location.is_dir():
        raise OptionError(f"--data {path}: no such directory")
    with ExitStack() as cleanup:
        copy = None
        if reading and has_older_format(location):
            stop_if_idle(location)
            copy = ScratchCopy(location, cleanup)
        with Broker(data=copy or location) as broker:
            yield broker
