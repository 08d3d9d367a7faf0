"""The command `minibroker`: which commands there are, and what its exit status means.

Each is a module with `add_arguments`, which is imported when the command is wanted: a server has to
start fast, and `--help`, too.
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
"""By the names of their modules."""
STATUS = """exit status:
  0  it went well: served until a signal came, as told by the tour, a log that is whole, or repaired
  1  it did not: ended by a second signal, not as told, a log that is damaged, or could not be
     repaired, brokers that differ, a trace that is not whole, messages that were refused
  2  wrong usage; a port or a directory that cannot be used; a log that cannot be looked at: there
     is none, a broker has it open, or it is of a newer version; a broker that cannot be reached
"""


class Parser(argparse.ArgumentParser):
    """One that says which of its options or commands a misspelled one was meant to be."""

    module: str | None = None
    """Of a command whose arguments are not known yet: who adds them."""

    def complete(self) -> None:
        """Have the arguments added, if they are not there."""
        module, self.module = self.module, None
        if module is not None:
            import_module(f".{module}", __name__).add_arguments(self)

    def parse_known_args(  # pyright: ignore[reportIncompatibleMethodOverride]  # overloads
        self, args: Any = None, namespace: Any = None
    ) -> Any:
        """The same, but an unknown option ends the process here, where the others are known."""
        self.complete()
        options, unknown = super().parse_known_args(args, namespace)
        for name in unknown:
            if name.startswith("--"):
                name = name.partition("=")[0]  # noqa: PLW2901 -- without its value
                known = re.findall(r"--[\w-]+", self.format_usage())
                self.error(f"there is no option {name}{meant(name, known)}")
        return options, unknown

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if isinstance(action, argparse._SubParsersAction) and value not in action.choices:
            self.error(f"there is no command {value!r}{meant(value, action.choices)}; see --help")
        super()._check_value(action, value)


def count(text: str) -> int:
    """The type of an argument that is a number from 0 on."""
    if int(text) < 0:
        raise ValueError(text)
    return int(text)


def main(arguments: Sequence[str] | None = None) -> int:
    """Do what the arguments say, those of the command line by default; give the exit status.

    Wrong usage, `--help` and `--version` end the process. Raises BrokenPipeError when whoever reads
    the output has seen enough.
    """
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # on Windows a pipe lacks most characters
    options = make_parser().parse_args(arguments)
    return options.run(options) or 0


def make_parser() -> Parser:
    """What reads the command line."""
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
    commands.add_parser("complete").module = "remote.completion"  # for shells, so without help
    return parser
