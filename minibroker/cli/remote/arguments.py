"""The arguments of the commands that manage a running broker."""

from __future__ import annotations

import sys
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime
from functools import partial

from ...admin.api import (
    BACKEND_COMMANDS,
    JOB_COMMANDS,
    SERVER_VHOST_VARIABLE,
    URL_HELP,
    URL_RULE,
    VHOST_VARIABLE,
    Api,
    RequestRejected,
    Unreachable,
    chosen_url,
    is_backend_url,
    is_postgresql_url,
)
from ...common.safe_text import safe_message
from ...jobs.requests import STATES
from .. import count
from ..broker_choice import open_api
from .completion import SHELLS, add_name, run_completion
from .jobs import run_change, run_delayed, run_jobs
from .lists import LISTS, run_list
from .messages import (
    run_delete_messages,
    run_get,
    run_peek,
    run_publish,
    run_purge,
    run_requeue,
    run_transfer,
)
from .objects import OBJECTS, run_close, run_declare, run_delete, string_pairs
from .status import run_status
from .tail import OUTCOMES, run_tail
from .text import print_notice, print_requeue_plan

type Run = Callable[[Api, Namespace], int | None]
"""A command's implementation. Returns the exit status; `None` means 0."""

NOT_ON_BACKENDS = {
    "after": ("--after", "its messages have no numbers; raise --count instead"),
    "from": ("--from", "it has no message history"),
    "until": ("--until", "it has no message history"),
    "numbers": ("--number", "its messages have no numbers; use --limit instead"),
    "ref": ("--ref", "its jobs have no refs; use the message ID instead"),
    "unacked": ("--unacked", "only their consumer can read leased messages"),
}
"""The flag and the reason, by the name of the parsed option."""
ALL_VHOSTS = {*LISTS, "tail"}
"""The commands that cover all virtual hosts by default."""
WITHOUT_VHOST = {"status", "close", "user", "users", "vhost", "vhosts"}
"""The last word of each command that does not use a virtual host."""
DESTRUCTIVE = {"cancel", "delete", "discard", "get", "move", "purge", "requeue"}
"""The first word of each command that removes something."""
EPILOG = f"""{URL_RULE} Exit status: 0 on success, 1 if the broker rejected the request or some
messages could not be processed, 2 for a usage error or an unreachable broker."""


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
    backends = ", or a backend, as redis://host/0" if command in BACKEND_COMMANDS else ""
    if command in JOB_COMMANDS:
        backends = ", or a PostgreSQL database, as postgresql://host/name"
    parser.add_argument("--url", metavar="URL", help=URL_HELP + backends)
    if backends:
        parser.add_argument(
            "--option",
            action="append",
            dest="transport_options",
            metavar="NAME=VALUE",
            help="a backend's transport option, such as prefix=shop (can be repeated)",
        )
    usual = f"{VHOST_VARIABLE}, the project's, {SERVER_VHOST_VARIABLE} or /"
    default = "all" if command in ALL_VHOSTS else usual
    add_name(parser, "vhosts", "--vhost", help=f"the virtual host (default: {default})")
    parser.add_argument("--json", action="store_true", help="print JSON, for scripts")
    # `object` is the kind of thing that `name` names. `declare` and `delete` replace it.
    parser.set_defaults(
        run=partial(_run, run), command=command, object="queue", transport_options=None
    )


def _run(run: Run, options: Namespace) -> int | None:
    """Run a command and return its exit status, printing any error as one line."""
    try:
        return _run_in_vhost(run, _api_for(run, options), options)
    except RequestRejected as error:
        status, reason = 1, str(error)
    except (Unreachable, ValueError) as error:
        status, reason = 2, str(error)
    print(f"minibroker {options.command}: {safe_message(reason)}", file=sys.stderr)
    return status


def _run_in_vhost(run: Run, api: Api, options: Namespace) -> int | None:
    """Run a command. If it fails because its virtual host is missing, name that cause."""
    words = options.command.split()
    uses_vhost = words[-1] not in WITHOUT_VHOST
    is_default = options.vhost is None and uses_vhost and options.command not in ALL_VHOSTS
    if is_default:
        options.vhost, variable = api.default_vhost()
        if variable == SERVER_VHOST_VARIABLE and options.vhost != "/" and words[0] in DESTRUCTIVE:
            print_notice(f"using the virtual host {options.vhost!r}, which {variable} selects")
    try:
        return run(api, options)
    except RequestRejected as error:
        if options.vhost and uses_vhost:
            api.ensure_vhost(options.vhost)
        if is_default and (others := _other_vhosts_of_queue(api, options)):
            hint = f"select the virtual host that has this queue with --vhost: {others}"
            raise RequestRejected(f"{str(error).removesuffix('.')}; {hint}") from None
        raise


def _other_vhosts_of_queue(api: Api, options: Namespace) -> str:
    """List the virtual hosts that have the command's queue, if its own does not."""
    is_queue = options.object in {"queue", "messages"}
    if is_queue and not api.is_backend and not options.command.startswith("declare"):
        with suppress(RequestRejected):
            queues = api.get("queues", columns="name,vhost")
            found = [each["vhost"] for each in queues if each["name"] == options.name]
            return "" if options.vhost in found else ", ".join(map(repr, found))
    return ""


def _api_for(run: Run, options: Namespace) -> Api:
    url = chosen_url(options.url)
    is_job_command = options.command in JOB_COMMANDS and is_postgresql_url(url)
    if is_job_command or (options.command in BACKEND_COMMANDS and is_backend_url(url)):
        return _backend_api(url, options)
    if options.transport_options:
        raise ValueError("--option requires the URL of a backend, such as redis://localhost/0")
    return open_api(options.url, initialize=run is run_declare)


def _backend_api(url: str, options: Namespace) -> Api:
    from ...admin.backend.backend_api import BackendApi  # noqa: PLC0415 -- slow to import
    from ...admin.backend.session import Reports  # noqa: PLC0415 -- as above

    for flag, reason in _unsupported_flags(url, options):
        raise ValueError(f"{flag} is not supported on a backend: {reason}")
    # Both use standard error, so that standard output is the same as for a broker.
    reports = Reports(
        lambda text: print_notice(f"minibroker: {safe_message(text)}"), print_requeue_plan
    )
    return BackendApi(url, string_pairs(options.transport_options), reports)


def _unsupported_flags(url: str, options: Namespace) -> Iterator[tuple[str, str]]:
    given = vars(options)
    yield from (each for name, each in NOT_ON_BACKENDS.items() if given.get(name))
    if given.get("waiting") and not is_postgresql_url(url):
        yield "--waiting", "listing and changing jobs requires MiniBroker or PostgreSQL"
    if options.vhost not in {None, "/"}:
        yield "--vhost", "the URL and the transport option `prefix` select the queues"
    if options.command == "peek" and options.exchange:
        yield "--exchange", "delayed messages cannot be read until they are due"


def _queue(parser: ArgumentParser) -> None:
    add_name(parser, "queues", "name", metavar="QUEUE")


def _list(parser: ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", metavar="TEXT", help="show only names that contain TEXT")


def _number_or_ref(text: str) -> int | str:
    """Convert a message number. The broker checks anything else as a ref."""
    return int(text) if text.strip().isdecimal() else text


def _add_search(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--search",
        metavar="TEXT",
        help="only messages with this text in the body, a header, the routing key or an ID",
    )
    parser.add_argument(
        "--query",
        metavar="TERMS",
        help='like --search, but for several words, "phrases", -exclusions and lines of JSON',
    )
    for flag, side in ("--from", "later"), ("--until", "earlier"):
        parser.add_argument(
            flag,
            type=_local_time,
            metavar="TIME",
            help=f"only messages published at this local time or {side}: 14:30 or 2030-01-31T14:30",
        )


def _local_time(text: str) -> str:
    """Complete a time with today's date and the local time zone, where it lacks them."""
    today = f"{datetime.now().astimezone():%Y-%m-%d}T" if text[2:3] == ":" else ""
    try:
        time = datetime.fromisoformat(today + text)
        return (time if time.tzinfo else time.astimezone()).isoformat()
    except ValueError, OverflowError, OSError:
        raise ArgumentTypeError(
            f"expected a time such as 14:30 or 2030-01-31T14:30, not {text!r}"
        ) from None


def _status(parser: ArgumentParser) -> None:
    parser.epilog = f"{EPILOG} It is also 1 if a bridge link is stalled, failed or disconnected."


def _peek(parser: ArgumentParser) -> None:
    _queue(parser)
    parser.add_argument(
        "--count", type=int, default=20, metavar="N", help="number of messages (default: 20)"
    )
    parser.add_argument(
        "--after", metavar="NUMBER", help="start after this message number or stream offset"
    )
    _add_search(parser)
    parser.add_argument("--unacked", action="store_true", help="include unacked messages")
    parser.add_argument(
        "--exchange", action="store_true", help="QUEUE is a delayed message exchange"
    )
    parser.add_argument("--full", action="store_true", help="show all properties and the full body")


def _tail(parser: ArgumentParser) -> None:
    add_name(
        parser,
        "queues",
        "--queue",
        help="only messages that were routed to this queue, with their outcome there",
    )
    add_name(parser, "exchanges", "--exchange", help="only messages sent to this exchange")
    _add_search(parser)
    parser.add_argument(
        "--hide-control",
        action="store_true",
        help="omit Celery's events and remote control messages",
    )
    parser.add_argument(
        "--outcome",
        choices=OUTCOMES,
        metavar="OUTCOME",
        help=f"only messages with this outcome: {', '.join(OUTCOMES)}",
    )
    parser.add_argument(
        "--count", type=count, metavar="N", help="start with the last N messages (default: all)"
    )
    parser.add_argument(
        "--no-follow", action="store_false", dest="follow", help="print the history and exit"
    )


def _get(parser: ArgumentParser) -> None:
    _queue(parser)
    parser.add_argument(
        "--count", type=int, default=1, metavar="N", help="number of messages (default: 1)"
    )
    parser.add_argument(
        "--raw", action="store_true", help="print only the raw bodies, each followed by a newline"
    )


def _publish(parser: ArgumentParser) -> None:
    add_name(
        parser,
        "queues",
        "name",
        metavar="KEY",
        help="the queue name, or the routing key with --exchange",
    )
    parser.add_argument(
        "body", nargs="?", metavar="BODY", help="the body (default: standard input)"
    )
    add_name(parser, "exchanges", "--exchange", metavar="NAME", help="publish to this exchange")
    parser.add_argument(
        "--header", action="append", metavar="NAME=VALUE", help="set a header (can be repeated)"
    )
    parser.add_argument(
        "--property",
        action="append",
        metavar="NAME=VALUE",
        help="set a property, such as content_type=text/plain (can be repeated)",
    )
    parser.add_argument(
        "--transient", action="store_true", help="do not mark the message as persistent"
    )


def _move(parser: ArgumentParser) -> None:
    _queue(parser)
    add_name(parser, "queues", "to", nargs="?", metavar="TARGET", help="the target queue")
    add_name(
        parser,
        "exchanges",
        "--exchange",
        metavar="NAME",
        help="send to this exchange instead of a queue",
    )
    parser.add_argument("--key", help="routing key for --exchange (default: each message's own)")
    _add_selection(parser)


def _requeue(parser: ArgumentParser) -> None:
    _queue(parser)
    about = "only messages that failed in this queue"
    add_name(parser, "queues", "--from", dest="origin", metavar="QUEUE", help=about)
    _add_selection(parser)
    parser.add_argument(
        "--dry-run", action="store_true", help="only show the target queues, with their counts"
    )


def _add_selection(parser: ArgumentParser) -> None:
    parser.add_argument("--limit", type=int, metavar="N", help="only the first N messages")
    parser.add_argument(
        "--number",
        type=_number_or_ref,
        action="append",
        dest="numbers",
        metavar="N",
        help="only the message with this number or ref, as shown by `peek` (can be repeated)",
    )


def _delayed(parser: ArgumentParser) -> None:
    _queue(parser)
    parser.add_argument(
        "--count", type=int, default=20, metavar="N", help="number of jobs (default: 20)"
    )


def _jobs(parser: ArgumentParser) -> None:
    _delayed(parser)
    parser.add_argument(
        "--state",
        action="append",
        choices=STATES,
        metavar="STATE",
        help=f"only jobs in this state (can be repeated): {', '.join(STATES)}",
    )
    parser.add_argument("--id", metavar="ID", help="only the job with this message ID")


def _job(parser: ArgumentParser) -> None:
    _queue(parser)
    job = parser.add_mutually_exclusive_group(required=True)
    job.add_argument(
        "message_id", nargs="?", metavar="ID", help="the message ID, as shown by `jobs`"
    )
    job.add_argument("--ref", help="the one job with this ref, as shown by `jobs --json`")


def _purge(parser: ArgumentParser) -> None:
    _queue(parser)
    parser.add_argument(
        "--waiting", action="store_true", help="also delete a worker's delayed and retrying jobs"
    )


def _close(parser: ArgumentParser) -> None:
    about = "the connection name, the client's HOST:PORT, or the client-provided connection name"
    add_name(parser, "connections", "name", help=about)
    parser.add_argument(
        "--reason",
        default="closed by minibroker close",
        help="the reason that is sent to the client",
    )


OTHER_COMMANDS: dict[str, tuple[Run, Callable[[ArgumentParser], None]]] = {
    "status": (run_status, _status),
    "peek": (run_peek, _peek),
    "tail": (run_tail, _tail),
    "get": (run_get, _get),
    "publish": (run_publish, _publish),
    "move": (run_transfer, _move),
    "copy": (run_transfer, _move),
    "requeue": (run_requeue, _requeue),
    "purge": (run_purge, _purge),
    "jobs": (run_jobs, _jobs),
    "delayed": (run_delayed, _delayed),
    "cancel": (run_change, _job),
    "retry": (run_change, _job),
    "discard": (run_change, _job),
    "close": (run_close, _close),
}
"""For each command, its implementation and the function that adds its arguments."""


def _objects(parser: ArgumentParser, verb: str) -> None:
    """Add the subcommands of `declare` or `delete`, one for each kind of object."""
    commands = parser.add_subparsers(title="object types", metavar="TYPE", required=True)
    default = run_declare if verb == "declare" else run_delete

    def add(name: str, about: str, run: Run = default) -> ArgumentParser:
        added = commands.add_parser(name, help=about, description=about)
        _common(added, run, f"{verb} {name}")
        added.set_defaults(object=name)
        return added

    for name, kind in OBJECTS.items():
        completes = "users" if name == "permissions" else kind.path
        add_name(add(name, kind.help), completes, "name", metavar="NAME")
    binding = add("binding", "a binding from an exchange to a queue or another exchange")
    add_name(binding, "exchanges", "source", metavar="EXCHANGE")
    add_name(binding, "queues", "name", metavar="TARGET")
    binding.add_argument("--key", default="", help="the routing key")
    binding.add_argument("--to-exchange", action="store_true", help="TARGET is an exchange")
    binding.add_argument(
        "--argument",
        action="append",
        metavar="NAME=VALUE",
        help="a binding argument (can be repeated)",
    )
    if verb == "declare":
        _add_settings(commands.choices)
    else:
        messages = add("messages", "individual messages in a queue", run_delete_messages)
        _queue(messages)
        messages.add_argument(
            "numbers",
            type=_number_or_ref,
            nargs="+",
            metavar="NUMBER",
            help="message numbers or refs, as shown by `peek`",
        )


def _add_settings(parsers: dict[str, ArgumentParser]) -> None:
    """Add the `declare` options that are specific to each kind of object."""
    parsers["queue"].add_argument("--type", help="classic, quorum or stream")
    add = parsers["exchange"].add_argument
    add("--type", default="direct", help="direct (default), fanout, topic, headers, etc.")
    for add in (parsers["queue"].add_argument, parsers["exchange"].add_argument):
        about = "an optional argument, such as x-max-length=5 (can be repeated)"
        add("--argument", action="append", metavar="NAME=VALUE", help=about)
        add(
            "--transient",
            action="store_true",
            help="non-durable: does not survive a broker restart",
        )
        add(
            "--auto-delete",
            action="store_true",
            help="delete it when its last consumer (queue) or binding (exchange) is removed",
        )

    add = parsers["user"].add_argument
    add("--password", help="the password (default: read from standard input)")
    add("--tags", help="comma-separated tags, such as administrator (default: unchanged, or none)")

    add = parsers["permissions"].add_argument
    for option in ("--configure", "--write", "--read"):
        add(
            option,
            metavar="REGEX",
            help="permitted queue and exchange names (default: unchanged, or none)",
        )

    add = parsers["policy"].add_argument
    add("pattern", metavar="REGEX", help="the queue or exchange names that the policy applies to")
    add(
        "--set",
        action="append",
        metavar="NAME=VALUE",
        help="a setting, such as max-length=5 (can be repeated)",
    )
    add("--apply-to", default="all", help="queues, exchanges or all (default)")
    add(
        "--priority", type=int, default=0, help="the matching policy with the highest priority wins"
    )
