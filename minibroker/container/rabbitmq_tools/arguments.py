"""Parses a command line as RabbitMQ's tools do: options may appear in any position."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from .errors import USAGE, Failure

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


@dataclass(slots=True)
class Arguments:
    """A parsed command line."""

    words: list[str] = field(default_factory=list)
    """The command and its positional arguments."""
    options: dict[str, str] = field(default_factory=dict)
    """The options by their long name. The value of a flag is empty."""


def parse(arguments: Sequence[str]) -> Arguments:
    """Separate the options from the other arguments. Raises `Failure` if a value is missing."""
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
