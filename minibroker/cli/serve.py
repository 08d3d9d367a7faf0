"""`minibroker serve`: runs a broker as a server until it receives a signal.

Once it accepts connections, it prints a `ready` line to standard output, plus one line for
each other messaging port and for `--management`. Logs and errors go to standard error.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Collection, Mapping
from typing import Any

from ..node.option_error import OptionError
from ..node.option_table import OPTIONS
from ..node.process import CANNOT_START, BrokerProcess, NodeManager, serve
from . import setup_options


class _Once(argparse.Action):
    """Stores a file's path, and rejects a second one, which would silently replace the first."""

    def __call__(
        self, _: argparse.ArgumentParser, options: argparse.Namespace, value: Any, *__: Any
    ) -> None:
        if getattr(options, self.dest) not in {None, value}:
            raise argparse.ArgumentError(self, "can be given only once")
        setattr(options, self.dest, value)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `minibroker serve`, which are defined in `OPTIONS`."""
    parser.description = (
        "Run a broker server. Once it accepts connections, it prints one line to standard "
        "output, such as: ready amqp://127.0.0.1:5672. Logs go to standard error."
    )
    parser.epilog = (
        "Every option can also be set as an environment variable, such as MINIBROKER_PORT, "
        "or in the --config file. SIGTERM or SIGINT stops the broker; SIGHUP reloads "
        "certificates and users. Exit status: 0 after a signal, 1 after a second signal, 2 "
        "if the broker cannot start."
    )
    setup_options.add_arguments(parser)
    add_options(parser)
    parser.set_defaults(run=_run, command="serve")


def add_options(
    parser: argparse.ArgumentParser,
    without: Collection[str] = (),
    section: setup_options.Section | None = None,
) -> None:
    """Add `--config` and the options in `OPTIONS`, except those named in `without`."""
    for option in OPTIONS:
        if option.name in without:
            continue
        name, target = f"--{option.name}", section(option.name) if section else parser
        if option.flag:
            target.add_argument(name, action="store_const", const="yes", help=option.help)
            continue
        default = f" (default: {shown})" if (shown := option.describe_default()) else ""
        store = _Once if option.name == "definitions" else "store"
        target.add_argument(
            name,
            action="append" if option.repeatable else store,
            metavar=option.metavar,
            help=(option.help + default).replace("%", "%%"),
        )
    (section("config") if section else parser).add_argument(
        "--config",
        action=_Once,
        metavar="FILE",
        help="a TOML file with these options, or a rabbitmq.conf file or its directory",
    )


def _run(options: argparse.Namespace) -> int:
    given = vars(options)
    return _serve_container(given) if setup_options.is_requested(given) else serve(given, _manage)


def _serve_container(given: Mapping[str, Any]) -> int:
    from ..container.server_process import StartupError  # noqa: PLC0415 -- optional
    from ..container.setup.serving import Supervisor  # noqa: PLC0415 -- optional

    try:
        return Supervisor(*setup_options.resolve(given)).run()
    except (OptionError, StartupError, OSError) as error:
        print_failure(error)
        return CANNOT_START


def print_failure(error: Exception) -> None:
    """Print the cause of a failed start, unless the broker's own process has shown it."""
    if str(error):
        print(f"minibroker: {str(error).removeprefix('minibroker: ')}", file=sys.stderr)


def _manage(process: BrokerProcess) -> NodeManager:
    from ..container.rabbitmq_tools.managed_node import ManagedNode  # noqa: PLC0415 -- optional

    return ManagedNode(process)
