"""The entry point: recognizes the version of a command's syntax, and reports its failure."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from getopt import GetoptError

from ...admin.http_api import RequestRejected, Unreachable
from ...common.terminal import escaping_output
from ...version import __version__
from . import version1, version2
from .formats import check_format
from .session import LocalBroker, Session
from .settings import (
    FLAGS,
    OPTIONS,
    WITH_VALUE,
    UsageError,
    complete,
    from_environment,
    take_options,
)

FAILED, BAD_OPTION, INTERRUPTED = 1, 2, 130
DATA_ERROR, UNAVAILABLE, IO_ERROR = 65, 69, 74
"""Exit statuses that only version 2 has."""
IN_VERSION_1 = {
    *version1.SYNTAX,
    *version1.DEFAULT_COLUMNS,
    "import definitions",
    "export definitions",
}


def main(arguments: Sequence[str], local: LocalBroker | None = None) -> int:
    """Run `rabbitmqadmin` and return its exit status."""
    call = _Call()
    try:
        with escaping_output():
            call.run(list(arguments), local or LocalBroker())
        sys.stdout.flush()
    except BrokenPipeError:  # as in `rabbitmqadmin list queues | grep -q name`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except KeyboardInterrupt:
        return INTERRUPTED
    except (GetoptError, UsageError) as error:
        original = None if local is None else local.original_tool(call.has_port())
        if original is not None:
            _report(f"Warning: {error}; running {original} instead")
            return subprocess.call([original, *arguments])
        _report(f"ERROR: {error}\nSee 'rabbitmqadmin --help'.")
        return BAD_OPTION if call.is_version2 or isinstance(error, GetoptError) else FAILED
    except (OSError, RequestRejected, Unreachable, ValueError) as error:
        _report(f"*** {'Could not connect: ' if isinstance(error, Unreachable) else ''}{error}")
        return call.status_of(error)
    return 0


def _report(text: str) -> None:
    with escaping_output():
        print(text, file=sys.stderr)


class _Call:
    def __init__(self) -> None:
        self.is_version2 = False
        self._name = ""
        self._given: dict[str, str] = {}

    def run(self, arguments: list[str], local: LocalBroker) -> None:
        command = self._parse([local.view.original(each) for each in arguments])
        if "version" in self._given:
            print(f"rabbitmqadmin {__version__} (MiniBroker)")
        elif "bash_completion" in self._given:
            words = {word for name in (*IN_VERSION_1, *version2.COMMANDS) for word in name.split()}
            print(f"complete -o default -W '{' '.join(sorted({*words, *OPTIONS}))}' rabbitmqadmin")
        elif command is None or "help" in self._given:
            print(_help())
        else:
            settings = complete(self._given, local.view)
            check_format(settings)
            if self.is_version2:
                _reject_version1_options(self._given)
            command(Session(settings, local))

    def has_port(self) -> bool:
        return not {"port", "base_uri"}.isdisjoint({*self._given, *from_environment()})

    def status_of(self, error: Exception) -> int:
        if not self.is_version2:
            return FAILED
        if self._name.startswith("health_check"):
            return UNAVAILABLE
        return IO_ERROR if isinstance(error, Unreachable) else DATA_ERROR

    def _take_options(self, arguments: list[str], anywhere: bool = False) -> list[str]:
        found, rest = take_options(arguments, OPTIONS, FLAGS, anywhere)
        self._given.update(found)
        return rest

    def _parse(self, arguments: list[str]) -> Callable[[Session], None] | None:
        """Collect the global options, and return the command, unless information is requested."""
        first = self._take_options(arguments)
        second = self._take_options(first[1:])
        words, rest = first[:1] + second[:1], second[1:]
        self._name = " ".join(words)
        self.is_version2 = self._name in version2.COMMANDS and not self._fits_version1(rest)
        if self.is_version2:
            found, command = version2.parse(self._name, rest)
            self._given.update(found)
            return command
        if self._name in IN_VERSION_1 or version1.ONE_WORD.intersection(first[:1]):
            words += self._take_options(rest, anywhere=True)
        if first[:1] == ["help"] or self._given.keys() & {"bash_completion", "help", "version"}:
            return None
        if not words:
            raise UsageError("Action not specified")
        return version1.parse(words)

    def _fits_version1(self, arguments: list[str]) -> bool:
        if self._name not in IN_VERSION_1:
            return False
        try:
            found, words = take_options(arguments, OPTIONS, FLAGS, anywhere=True)
        except GetoptError:
            return False
        settings = {*found, *self._given, *from_environment()}
        return bool(words) or not settings & {"non_interactive", "table_style"}


def _reject_version1_options(given: dict[str, str]) -> None:
    for name in ("depth", "format", "sort", "sort_reverse"):
        if name in given:
            raise UsageError(f"--{name.replace('_', '-')} requires the syntax of version 1")


def _help() -> str:
    sections = {
        "Options": [*(f"{each} VALUE" for each in WITH_VALUE.values()), *FLAGS.values()],
        "Commands of version 1": list(version1.usages()),
        "Commands of version 2": sorted(version2.usages()),
    }
    texts = ("\n  ".join([f"{title}:", *lines]) for title, lines in sections.items())
    usage = "Usage: rabbitmqadmin [OPTION...] COMMAND"
    return "\n\n".join([usage, "This is MiniBroker's stand-in for rabbitmqadmin.", *texts])
