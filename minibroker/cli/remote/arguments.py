"""The arguments of the commands that manage a running broker."""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from .api import DEFAULT, VARIABLE, Api, Refused, Unreachable
from .completion import SHELLS, add_name, run_completion
from .lists import LISTS, run_list, run_status
from .messages import run_delete_messages, run_get, run_peek, run_publish, run_purge, run_send_on
from .objects import OBJECTS, run_close, run_declare, run_delete

Run: TypeAlias = Callable[[Api, Namespace], int | None]
"""A command's implementation. Returns the exit status; `None` means 0."""

EPILOG = f"""The broker is the one of --url, or of {VARIABLE} in the environment, or
{DEFAULT}. Exit status: 0 if it was done, 1 if the broker refused it or some messages
stay, 2 for wrong usage or a broker that cannot be reached."""


def add_arguments(parser: ArgumentParser) -> None:
    """Add the arguments of the command that is named by the last word of `parser.prog`."""
    name = parser.prog.rpartition(" ")[2]
    if name == "completion":
        parser.add_argument("shell", choices=SHELLS)
        parser.set_defaults(run=run_completion)
    elif name in {"declare", "delete"}:
        _objects(parser, name)
    else:
        run, add_own = (run_list, _list) if name in LISTS else OTHER_COMMANDS[name]
        _common(parser, run, name)
        add_own(parser)


def _common(parser: ArgumentParser, run: Run, command: str) -> None:
    """Add the options shared by all commands that contact a broker."""
    parser.epilog = EPILOG
    parser.add_argument("--url", metavar="URL", help="http://user:password@host:15672")
    about = "the virtual host (default: /, and all of them in lists)"
    add_name(parser, "vhosts", "--vhost", default=None if command in LISTS else "/", help=about)
    parser.add_argument("--json", action="store_true", help="for scripts: JSON on standard output")
    parser.set_defaults(run=partial(_run, run), command=command)


def _run(run: Run, options: Namespace) -> int | None:
    """Run a command and return its exit status, printing any error as one line."""
    try:
        return run(Api(options.url), options)
    except Refused as error:
        status, why = 1, str(error)
    except (Unreachable, ValueError) as error:
        status, why = 2, str(error)
    print(f"minibroker {options.command}: {why}", file=sys.stderr)
    return status


def _queue(parser: ArgumentParser) -> None:
    add_name(parser, "queues", "name", metavar="QUEUE")


def _list(parser: ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", metavar="TEXT", help="only those with it in their name")


def _peek(parser: ArgumentParser) -> None:
    _queue(parser)
    parser.add_argument("--count", type=int, default=20, metavar="N", help="how many (default: 20)")
    parser.add_argument("--after", metavar="NUMBER", help="those behind it; in a stream an offset")
    parser.add_argument("--unacked", action="store_true", help="also what consumers hold")
    parser.add_argument("--exchange", action="store_true", help="of a delayed message exchange")
    _add_full(parser)


def _get(parser: ArgumentParser) -> None:
    _queue(parser)
    parser.add_argument("--count", type=int, default=1, metavar="N", help="how many (default: 1)")
    parser.add_argument("--raw", action="store_true", help="only the bodies, as they are")
    _add_full(parser)


def _add_full(parser: ArgumentParser) -> None:
    parser.add_argument("--full", action="store_true", help="all properties, and the whole body")


def _publish(parser: ArgumentParser) -> None:
    add_name(
        parser, "queues", "name", metavar="KEY", help="a queue; with --exchange the routing key"
    )
    parser.add_argument("body", nargs="?", metavar="BODY", help="without it: standard input")
    add_name(parser, "exchanges", "--exchange", metavar="NAME", help="the exchange")
    parser.add_argument("--header", action="append", metavar="NAME=VALUE", help="a header")
    parser.add_argument(
        "--property", action="append", metavar="NAME=VALUE", help="content_type=text/plain, say"
    )
    parser.add_argument("--transient", action="store_true", help="it need not outlive the broker")


def _move(parser: ArgumentParser) -> None:
    _queue(parser)
    add_name(parser, "queues", "to", nargs="?", metavar="TARGET", help="the queue that gets them")
    add_name(
        parser, "exchanges", "--exchange", metavar="NAME", help="an exchange in place of a queue"
    )
    parser.add_argument("--key", help="the routing key for it; without one they keep theirs")
    _add_selection(parser)


def _requeue(parser: ArgumentParser) -> None:
    _queue(parser)
    about = "only those that died there first"
    add_name(parser, "queues", "--from", dest="origin", metavar="QUEUE", help=about)
    _add_selection(parser)


def _add_selection(parser: ArgumentParser) -> None:
    parser.add_argument("--limit", type=int, metavar="N", help="only the first ones")
    parser.add_argument(
        "--number",
        type=int,
        action="append",
        dest="numbers",
        metavar="N",
        help="this message, as `peek` shows it; several times",
    )


def _close(parser: ArgumentParser) -> None:
    about = "its name, the address of the client, or what the client calls itself"
    add_name(parser, "connections", "name", help=about)
    parser.add_argument(
        "--reason", default="closed by minibroker close", help="what the client is told"
    )


OTHER_COMMANDS: dict[str, tuple[Run, Callable[[ArgumentParser], None]]] = {
    "status": (run_status, lambda _: None),
    "peek": (run_peek, _peek),
    "get": (run_get, _get),
    "publish": (run_publish, _publish),
    "move": (run_send_on, _move),
    "copy": (run_send_on, _move),
    "requeue": (run_send_on, _requeue),
    "purge": (run_purge, _queue),
    "close": (run_close, _close),
}
"""For each command, its implementation and the function that adds its arguments."""


def _objects(parser: ArgumentParser, verb: str) -> None:
    """Add the subcommands of `declare` or `delete`, one for each kind of object."""
    commands = parser.add_subparsers(title="what", metavar="WHAT", required=True)
    default = run_declare if verb == "declare" else run_delete

    def add(name: str, about: str, run: Run = default) -> ArgumentParser:
        added = commands.add_parser(name, help=about, description=about)
        _common(added, run, f"{verb} {name}")
        added.set_defaults(object=name)
        return added

    for name, kind in OBJECTS.items():
        completes = "users" if name == "permissions" else kind.path
        add_name(add(name, kind.help), completes, "name", metavar="NAME")
    binding = add("binding", "what an exchange sends to a queue")
    add_name(binding, "exchanges", "source", metavar="EXCHANGE")
    add_name(binding, "queues", "name", metavar="TARGET")
    binding.add_argument("--key", default="", help="the routing key")
    binding.add_argument("--to-exchange", action="store_true", help="TARGET is an exchange")
    binding.add_argument("--argument", action="append", metavar="NAME=VALUE", help="an argument")
    if verb == "declare":
        _add_settings(commands.choices)
    else:
        messages = add("messages", "some messages of a queue", run_delete_messages)
        _queue(messages)
        messages.add_argument(
            "numbers", type=int, nargs="+", metavar="NUMBER", help="as `peek` shows them"
        )


def _add_settings(parsers: dict[str, ArgumentParser]) -> None:
    """Add the `declare` options that are specific to each kind of object."""
    parsers["queue"].add_argument("--type", help="classic, quorum or stream")
    add = parsers["exchange"].add_argument
    add("--type", default="direct", help="direct, fanout, topic, headers ...")
    for add in (parsers["queue"].add_argument, parsers["exchange"].add_argument):
        about = "an argument such as x-max-length=5"
        add("--argument", action="append", metavar="NAME=VALUE", help=about)
        add("--transient", action="store_true", help="gone when the broker ends")
        add("--auto-delete", action="store_true", help="gone with its last user")

    add = parsers["user"].add_argument
    add("--password", help="without it, it is read from standard input")
    add("--tags", default="", help="administrator, monitoring ..., with commas")

    add = parsers["permissions"].add_argument
    for option in ("--configure", "--write", "--read"):
        add(option, default=".*", metavar="REGEX", help="the names that it may")

    add = parsers["policy"].add_argument
    add("pattern", metavar="REGEX", help="the names that it is for")
    add("--set", action="append", metavar="NAME=VALUE", help="max-length=5, say")
    add("--apply-to", default="all", help="queues, exchanges or all")
    add("--priority", type=int, default=0, help="of several the highest counts")
