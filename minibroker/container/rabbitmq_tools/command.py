"""The definition of a command, its arguments, and the context in which it runs."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

from ...common.json_size import parse_json
from .client import NodeClient
from .errors import DATA_ERROR, NO_USER, UNAVAILABLE, USAGE, Failure
from .nodes import NodeDirectory
from .output import Output

MAX_JSON_VALUES = 100_000
GLOBAL_OPTIONS = {
    "erlang-cookie", "formatter", "help", "longnames", "no-table-headers", "node", "quiet",
    "silent", "table-headers", "timeout", "version", "vhost",
}  # fmt: skip
"""The options that every command accepts."""
WITH_VALUE = {
    "apply-to", "default-queue-type", "description", "erlang-cookie", "format", "formatter",
    "limit", "node", "pid", "priority", "tags", "timeout", "user", "vhost",
}  # fmt: skip
SHORT_OPTIONS = {
    "?": "help", "E": "enabled", "P": "pid", "e": "implicitly-enabled", "l": "longnames",
    "m": "minimal", "n": "node", "p": "vhost", "q": "quiet", "s": "silent", "t": "timeout",
    "u": "if-unused",
}  # fmt: skip


class Requires(Enum):
    """The state in which the node must be for a command."""

    NOTHING = auto()
    RUNNING_APP = auto()
    STOPPED_APP = auto()


@dataclass(slots=True)
class Context:
    """The options of one call, and its node and output."""

    options: Mapping[str, str]
    directory: NodeDirectory
    node: NodeClient
    out: Output
    timeout: float | None
    """The value of `--timeout` in seconds, if it was given."""

    @property
    def vhost(self) -> str:
        """The virtual host that `-p` selects."""
        return self.options.get("vhost", "/")

    @property
    def node_name(self) -> str:
        """The node's name, as the caller gave it."""
        return self.directory.name

    def integer(self, option: str, default: int) -> int:
        """Return the value of a numeric option. Raises `Failure`."""
        text = self.options.get(option, str(default))
        if not re.fullmatch(r"-?[0-9]{1,18}", text):
            raise Failure(USAGE, f"--{option} must be an integer, not {text!r}")
        return int(text)

    def existing_user(self, name: str, status: int = NO_USER) -> dict[str, Any]:
        """Return a user's JSON. Raises `Failure` with `status` if there is no such user."""
        if user := self.node.find("users", name):
            return dict(user)
        raise Failure(status, f'User "{name}" does not exist')

    def existing_vhost(self, status: int = DATA_ERROR) -> str:
        """Return the selected virtual host. Raises `Failure` with `status` if it does not exist."""
        if self.node.find("vhosts", self.vhost) is None:
            raise Failure(status, f"Virtual host '{self.vhost}' does not exist")
        return self.vhost


Handler = Callable[..., None]
"""Takes the `Context` and the positional arguments. Raises `Failure`."""


@dataclass(slots=True)
class Command:
    """A command of one of the tools."""

    usage: str
    """The syntax, such as `name <required> [<optional>] [<repeated>...] [--flag] [--key VALUE]`."""
    run: Handler
    requires: Requires = Requires.RUNNING_APP

    @property
    def name(self) -> str:
        """The command's name."""
        return self.usage.partition(" ")[0]

    @property
    def options(self) -> list[str]:
        """The names of the command's own options."""
        return re.findall(r"\[--([\w-]+)", self.usage)

    def check_count(self, count: int) -> None:
        """Raise `Failure` if the command does not take this number of positional arguments."""
        if count < self.usage.count(" <"):
            raise Failure(USAGE, f"not enough arguments. Usage: {self.usage}")
        if count > self.usage.count("<") and "..." not in self.usage:
            raise Failure(USAGE, f"too many arguments. Usage: {self.usage}")


def json_argument(text: str) -> Any:
    """Parse an argument that is a JSON document. Raises `Failure`."""
    try:
        return parse_json(text.encode(), MAX_JSON_VALUES)
    except ValueError as error:
        raise Failure(UNAVAILABLE, f"Could not parse JSON document: {error}") from None


@dataclass(slots=True)
class Arguments:
    """A parsed command line."""

    words: list[str] = field(default_factory=list)
    """The command and its positional arguments."""
    options: dict[str, str] = field(default_factory=dict)
    """The options by their long name. The value of a flag is empty."""


def parse(arguments: Sequence[str]) -> Arguments:
    """Separate the options, which may appear in any position, from the other arguments.

    Raises `Failure` if a value is missing.
    """
    parsed, rest = Arguments(), iter(arguments)
    for argument in rest:
        if argument == "--":
            parsed.words += rest
        elif argument.startswith("--"):
            name, equals, value = argument[2:].partition("=")
            parsed.options[name] = value if equals else _value(name, rest)
        elif argument.startswith("-") and argument[1:2] not in {"", *"0123456789"}:
            for letter in argument[1:]:
                name = SHORT_OPTIONS.get(letter, letter)
                parsed.options[name] = _value(name, rest)
        else:
            parsed.words.append(argument)
    return parsed


def _value(name: str, rest: Iterator[str]) -> str:
    value = next(rest, None) if name in WITH_VALUE else ""
    if value is None:
        raise Failure(USAGE, f"--{name} requires a value")
    return value
