"""Tab completion. Commands and options come from the parser, object names from the broker.

The shell never evaluates a name: the bash script quotes it, and zsh and fish do so themselves.
"""

from __future__ import annotations

import argparse
import shlex
from collections.abc import Sequence
from typing import Any

from ...admin.api import RequestRejected, Unreachable
from .. import Parser, make_parser
from ..broker_choice import open_api

TIMEOUT = 2.0
"""Seconds to wait for the broker to list its names."""
WORD_BREAKS = ":="
"""Characters that end a word in bash, which inserts a completion after the last of them."""
SHELLS = {
    "bash": """\
_minibroker() {
    local word
    COMPREPLY=()
    while IFS= read -r word; do
        COMPREPLY+=("$(printf %q "$word")")
    done < <(minibroker complete --line "${COMP_LINE:0:COMP_POINT}" 2>/dev/null)
}
complete -o default -F _minibroker minibroker
""",
    "zsh": """\
#compdef minibroker
_minibroker() {
    local -a found
    found=("${(@f)$(minibroker complete -- "${(@Q)words[2,CURRENT]}" 2>/dev/null)}")
    [[ -n "$found[1]" ]] && compadd -- "${found[@]}" || _files
}
compdef _minibroker minibroker
""",
    "fish": """\
function __minibroker
    minibroker complete -- (commandline -opc)[2..-1] (commandline -ct) 2>/dev/null
end
complete -c minibroker -a '(__minibroker)'
""",
}


def add_name(parser: argparse.ArgumentParser, kind: str, *flags: str, **settings: Any) -> None:
    """Add an argument that is completed with the broker's names of one kind, such as "queues"."""
    action = parser.add_argument(*flags, **settings)
    setattr(action, "names", kind)  # noqa: B010 -- argparse has no attribute for this


def run_completion(options: argparse.Namespace) -> None:
    """Print the completion script for a shell."""
    print(SHELLS[options.shell], end="")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of the hidden `complete` command, which the scripts call."""
    parser.add_argument("--line")
    parser.add_argument("words", nargs=argparse.REMAINDER)
    parser.set_defaults(run=_complete)


def _complete(options: argparse.Namespace) -> None:
    """Print the completions for the last word, one per line."""
    words, done = options.words[1:] if options.words[:1] == ["--"] else options.words, 0
    if options.line is not None:
        words = split_line(options.line)[1:]
        done = max(words[-1].rfind(each) for each in WORD_BREAKS) + 1 if words else 0
    for each in filter(str.isprintable, candidates(make_parser(), words)):
        print(each[done:])


def split_line(line: str) -> list[str]:
    """Split a partly typed command line. The last word may be empty or have an unclosed quote."""
    for end in ("", "'", '"'):
        try:
            words = shlex.split(line + end)
        except ValueError:
            continue
        return [*words, ""] if not end and line[-1:].isspace() else words
    return []


def candidates(parser: Parser, words: Sequence[str]) -> list[str]:
    """Return the valid completions for the last of `words`."""
    *before, last = words or [""]
    position = 0
    given: dict[str, str] = {}  # the option values seen so far
    option: argparse.Action | None = None  # the option whose value comes next
    for word in before:
        if option is not None:
            given[option.dest], option = word, None
        elif word.startswith("-"):
            name, equals, value = word.partition("=")
            found = parser._option_string_actions.get(name)
            option = found if found is not None and found.nargs != 0 else None
            if option is not None and equals:
                given[option.dest], option = value, None
        elif word in _commands(parser):
            parser, position = _commands(parser)[word], 0
            parser.load_arguments()
        else:
            position += 1
    if option is not None:
        possible = _values(option, given)
    elif last.startswith("-"):
        possible = [each for each in parser._option_string_actions if each.startswith("--")]
    else:
        possible = [*_commands(parser), *_positional_values(parser, position, given)]
    return sorted({str(each) for each in possible if str(each).startswith(last)})


def _commands(parser: Parser) -> dict[str, Parser]:
    """Return the parser's subcommands, except for hidden ones."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            documented = {each.dest for each in action._choices_actions}
            return {name: each for name, each in action.choices.items() if name in documented}
    return {}


def _positional_values(parser: Parser, position: int, given: dict[str, str]) -> list[Any]:
    """Return the possible values of the positional argument at an index."""
    positionals = [
        each
        for each in parser._actions
        if not each.option_strings and not isinstance(each, argparse._SubParsersAction)
    ]
    return _values(positionals[position], given) if position < len(positionals) else []


def _values(argument: argparse.Action, given: dict[str, str]) -> list[Any]:
    """Return an argument's possible values; none if it is free-form or the request fails."""
    kind = getattr(argument, "names", None)
    if kind is None:
        return list(argument.choices or ())
    try:
        api = open_api(given.get("url"))
        vhost = given["vhost"] if "vhost" in given else api.default_vhost()[0]
        path = (kind, vhost) if kind in {"exchanges", "policies", "queues"} else (kind,)
        found = api.request("GET", *path, query={"columns": "name"}, timeout=TIMEOUT)
    except RequestRejected, Unreachable, ValueError:
        return []
    return [each["name"] for each in found if each["name"]]
