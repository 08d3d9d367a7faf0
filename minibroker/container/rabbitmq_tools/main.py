"""The entry point of the launchers: finds the command, runs it and reports its failure."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from io import TextIOWrapper

from ...admin.api import RequestRejected, Unreachable
from ...common.advice import did_you_mean
from ...common.terminal import escaping_output
from ...errors import LogError
from ...node.container_view import ContainerView
from . import server
from .client import NodeClient
from .command import GLOBAL_OPTIONS, Arguments, Command, Context, Requires, parse
from .commands import COMMANDS
from .errors import TIMED_OUT, UNAVAILABLE, USAGE, Failure
from .local_node import LocalNode
from .nodes import NodeDirectory
from .output import Output

DEFAULT_TIMEOUT = 60.0
MAX_TIMEOUT = 10**6
INTERRUPTED = 130


def main(tool: str, arguments: Sequence[str], ctl_dir: str, parent_pid: int | None = None) -> int:
    """Run one of the tools and return its exit status.

    Args:
        tool: The tool's name, such as "rabbitmqctl".
        arguments: The command-line arguments after the name.
        ctl_dir: The `--ctl-dir` of the nodes.
        parent_pid: The process with which a broker that `rabbitmq-server` starts exits.
    """
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8", errors="backslashreplace")
    try:
        if tool == "rabbitmq-server":
            return server.main(arguments, NodeDirectory(ctl_dir), parent_pid)
        if tool == "rabbitmqadmin":
            from ..rabbitmqadmin.main import main as rabbitmqadmin  # noqa: PLC0415 -- for this tool

            node = NodeClient(NodeDirectory(ctl_dir), DEFAULT_TIMEOUT)
            return rabbitmqadmin(arguments, LocalNode(node, is_required=parent_pid is not None))
        with escaping_output():
            _run(tool, parse([*map(ContainerView.current().original, arguments)]), ctl_dir)
        sys.stdout.flush()
    except BrokenPipeError:  # as in `rabbitmqctl list_queues | grep -q name`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except KeyboardInterrupt:
        return INTERRUPTED
    except (Failure, LogError, OSError, RequestRejected, Unreachable, ValueError) as error:
        with escaping_output():
            print(f"Error:\n{str(error).rstrip()}", file=sys.stderr)
        return _status_of(error)
    return 0


def _status_of(error: Exception) -> int:
    if isinstance(error, Failure):
        return error.status
    if isinstance(error, ValueError):  # an empty name, or an argument that is not UTF-8
        return USAGE
    return TIMED_OUT if isinstance(error, TimeoutError) else UNAVAILABLE


def _run(tool: str, arguments: Arguments, ctl_dir: str) -> None:
    commands, options = COMMANDS[tool], arguments.options
    name, *words = arguments.words or ["version" if "version" in options else ""]
    if name == "help" or "help" in options:
        print(_help(tool))
        return
    if not name:
        raise Failure(USAGE, _help(tool))
    if name not in commands:
        raise Failure(
            USAGE,
            f"Command '{name}' is not supported by MiniBroker's {tool} (see '{tool} help')"
            f"{did_you_mean(name, commands)}",
        )
    command = commands[name]
    _check_options(command, arguments)
    command.check_count(len(words))
    directory = NodeDirectory(ctl_dir, options.get("node"))
    timeout = _timeout(options.get("timeout"))
    node = NodeClient(directory, timeout or DEFAULT_TIMEOUT)
    context = Context(options, directory, node, Output(options), timeout)
    _check_state(command.requires, node)
    command.run(context, *words)


def _help(tool: str) -> str:
    usages = sorted(f"  {command.usage}" for command in COMMANDS[tool].values())
    return (
        f"Usage: {tool} [-n NODE] [-p VHOST] [-t SECONDS] [-q] [-s] [--no-table-headers] "
        "[--formatter json|csv] COMMAND\n\n"
        f"This is MiniBroker's stand-in for {tool}. It supports these commands:\n"
    ) + "\n".join(usages)


def _check_options(command: Command, arguments: Arguments) -> None:
    for name in arguments.options:
        if name in GLOBAL_OPTIONS or name in command.options:
            continue
        if "password" in command.usage:  # the option may be one
            raise Failure(USAGE, "invalid option; put -- before a password that begins with -")
        dashes = "--" if len(name) > 1 else "-"
        raise Failure(USAGE, f"the option {dashes}{name} is not supported. Usage: {command.usage}")


def _timeout(text: str | None) -> float | None:
    if text is None:
        return None
    if text in {"infinity", "-1"}:
        return MAX_TIMEOUT
    if not text.isdecimal():
        raise Failure(USAGE, f"--timeout must be a number of seconds, not {text!r}")
    return min(float(text), MAX_TIMEOUT)


def _check_state(requires: Requires, node: NodeClient) -> None:
    if requires is Requires.NOTHING:
        return
    is_running = node.description["running"]
    if requires is Requires.RUNNING_APP and not is_running:
        state, remedy = "running", "Start it with 'rabbitmqctl start_app'"
    elif requires is Requires.STOPPED_APP and is_running:
        state, remedy = "stopped", "Stop it with 'rabbitmqctl stop_app'"
    else:
        return
    raise Failure(
        USAGE,
        f"this command requires the 'rabbit' app to be {state} on the target node. {remedy}.",
    )
