"""The syntax of `rabbitmq.conf`: `KEY = VALUE` lines, quotes, comments and `$(NAME)`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from ..option_error import OptionError

MAX_SUBSTITUTED = 250_000
"""Maximum number of characters that all `$(NAME)` references of a configuration may insert.

Keys that refer to each other twice would otherwise grow exponentially.
"""
MAX_REFERENCE_DEPTH = 32
"""Maximum length of a chain of keys in which each refers to the next. Resolving is recursive."""
_BLANK = re.compile(r"(?:\s++|#.*+)*+")
_SETTING = re.compile(
    r"""(?P<key>(?:[\w.$-]++|\\\.)++) [^\S\n]*+ = [^\S\n]*+
    (?: '''(?P<lines>(?:[^']++|'(?!''))*+)''' | '(?P<quoted>[^'\n]*+)' | (?P<plain>[^#\n]*+) )
    [^\S\n]*+ (?P<comment>\#.*+)? $""",
    re.VERBOSE | re.MULTILINE,
)
_REFERENCE = re.compile(r"\$\(([^()]++)\)")


@dataclass(slots=True)
class Entry:
    """The value of a key, and its origin."""

    value: str = field(repr=False)
    location: str
    """The file, line and key, for error messages."""
    cut_off: bool = False
    """Whether a `#` directly follows an unquoted value, of which it may have been a part."""
    is_term: bool = False
    """Whether the entry was translated from an Erlang term."""


def parse(text: str, file: str) -> dict[str, Entry]:
    """Return the last entry for each key in a file's text. Raises `OptionError`."""
    entries: dict[str, Entry] = {}
    end, counted, number = 0, 0, 1
    while (start := _skip_blank(text, end)) < len(text):
        number += text.count("\n", counted, start)
        match = _SETTING.match(text, start)
        if match is None:  # the line is not quoted, because it may be a part of a password
            hint = "; use conf.d instead of include" if text.startswith("include ", start) else ""
            raise OptionError(f"{file}: line {number}: expected KEY = VALUE{hint}")
        key, plain = match["key"], match["plain"] or ""
        value = plain.rstrip() or match["quoted"] or (match["lines"] or "").strip("\n")
        cut_off = bool(plain and match["comment"]) and plain == value
        entries[key] = Entry(value, f"{file}, line {number}: {key}", cut_off)
        counted, end = start, match.end()
    return entries


def _skip_blank(text: str, start: int) -> int:
    match = _BLANK.match(text, start)
    return start if match is None else match.end()


def substitute(entries: Mapping[str, Entry], environment: Mapping[str, str]) -> None:
    """Replace each `$(NAME)` with the value of a key or of a variable. Raises `OptionError`."""
    done: set[str] = set()
    budget = MAX_SUBSTITUTED

    def value_of(key: str, referrers: tuple[str, ...]) -> str:
        entry, chain = entries[key], (*referrers, key)
        if key not in done:
            entry.value = _REFERENCE.sub(lambda match: lookup(match[1].strip(), chain), entry.value)
            done.add(key)
        return entry.value

    def lookup(name: str, chain: tuple[str, ...]) -> str:
        nonlocal budget
        location = entries[chain[0]].location
        if len(chain) > MAX_REFERENCE_DEPTH:
            raise OptionError(f"{location}: $(NAME) is nested more than {MAX_REFERENCE_DEPTH} deep")
        is_key = name in entries and name not in chain
        value = value_of(name, chain) if is_key else environment.get(name)
        if value is None:
            shown = name if re.fullmatch(r"[\w.-]+", name) else "..."
            raise OptionError(f"{location}: $({shown}) is not set")
        budget -= len(value)
        if budget < 0:
            raise OptionError(
                f"{location}: the $(NAME) references insert more than {MAX_SUBSTITUTED} characters"
            )
        return value

    for key in entries:
        value_of(key, ())
