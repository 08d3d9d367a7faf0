"""The `minibroker` command: its subcommands and exit statuses.

Each subcommand is a module with an `add_arguments` function. The module is imported only when that
subcommand is used, so that the server and `--help` start quickly.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Sequence
from importlib import import_module
from io import TextIOWrapper
from typing import Any

from ..common.advice import meant
from ..version import __version__
from . import remote

__all__ = ["Parser", "main", "make_parser"]

COMMANDS = {
    "serve": "a broker on a socket: AMQP 0-9-1, for every RabbitMQ client",
    "page": "the page of MiniBroker for a broker that runs elsewhere",
    "tour": "a guided tour with real messages, without a server",
    "log": "check, dump or repair the log of a broker",
    "differential": "compare it with another broker, by random programs",
    "bridge": "store and forward: from a queue to another broker",
    "record": "a proxy in front of a broker that records what is published",
    "replay": "publish again what was recorded, time scaled",
    "definitions": "what is declared in a broker, as the file that RabbitMQ has for it",
}
"""The help line of each local command, by the name of the module that implements it."""
STATUS = """exit status:
  0  it went well: served until a signal came, as told by the tour, a log that is whole, or repaired
  1  it did not: ended by a second signal, not as told, a log that is damaged, or could not be
     repaired, brokers that differ, a trace that is not whole, messages that were refused
  2  wrong usage; a port or a directory that cannot be used; a log that cannot be looked at: there
     is none, a broker has it open, or it is of a newer version; a broker that cannot be reached
"""


class Parser(argparse.ArgumentParser):
    """An argument parser that loads its arguments lazily and suggests corrections for typos."""

    module: str | None = None
    """The module that adds this command's arguments; `None` once they are loaded."""

    def complete(self) -> None:
        """Import the command's module and add its arguments, unless that was already done."""
        module, self.module = self.module, None
        if module is not None:
            import_module(f".{module}", __name__).add_arguments(self)

    def parse_known_args(  # pyright: ignore[reportIncompatibleMethodOverride]  # overloads
        self, args: Any = None, namespace: Any = None
    ) -> Any:
        """Parse the arguments, and exit with a usage error on an unknown long option.

        The error is reported here, in the subcommand's parser, because only this parser knows the
        valid options to suggest.
        """
        self.complete()
        options, unknown = super().parse_known_args(args, namespace)
        for name in unknown:
            if name.startswith("--"):
                name = name.partition("=")[0]  # noqa: PLW2901 -- strips the value
                known = re.findall(r"--[\w-]+", self.format_usage())
                self.error(f"there is no option {name}{meant(name, known)}")
        return options, unknown

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if isinstance(action, argparse._SubParsersAction) and value not in action.choices:
            self.error(f"there is no command {value!r}{meant(value, action.choices)}; see --help")
        super()._check_value(action, value)


def count(text: str) -> int:
    """Parse a non-negative integer, for use as an argparse `type`."""
    if int(text) < 0:
        raise ValueError(text)
    return int(text)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status.

    A usage error, `--help` and `--version` exit the process.

    Args:
        arguments: The command-line arguments. Defaults to `sys.argv[1:]`.

    Raises:
        BrokenPipeError: The process reading standard output closed the pipe.
    """
    if isinstance(sys.stdout, TextIOWrapper):
        # On Windows, a pipe's encoding cannot represent most characters.
        sys.stdout.reconfigure(errors="backslashreplace")
    options = make_parser().parse_args(arguments)
    return options.run(options) or 0


def make_parser() -> Parser:
    """Build the parser for the whole command line."""
    parser = Parser(
        prog="minibroker",
        description="A message broker with RabbitMQ's behaviour, in one process.",
        epilog=STATUS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--version", action="version", version=f"minibroker {__version__}")
    parser.set_defaults(run=lambda _: print(parser.format_help(), end=""))
    commands = parser.add_subparsers(title="commands", metavar="COMMAND")
    for name, about in COMMANDS.items():
        commands.add_parser(name, help=about).module = name
    for name, about in remote.COMMANDS.items():
        description = f"{about[0].upper()}{about[1:]}."
        commands.add_parser(name, help=about, description=description).module = "remote.arguments"
    # Only completion scripts call this command, so it is hidden from the help.
    commands.add_parser("complete").module = "remote.completion"
    return parser
