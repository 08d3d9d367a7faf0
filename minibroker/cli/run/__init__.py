"""`minibroker run`: runs a command, such as a test suite, while a broker is running."""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from ...server.settings import OptionError
from .. import serve
from ..options import is_own_file
from ..processes import SIGHUP
from ..rabbitmq_tools.launchers import TOOLS, tool_command
from ..server_process import ServerProcess, StartupError
from .command import SIGNAL_STATUS, run_command
from .container_files import ContainerFiles
from .init_script import InitScript, scripts_in
from .run_broker import RunBroker, report

CANNOT_START, NOT_EXECUTABLE, NOT_FOUND = 2, 126, 127
"""Exit statuses. The last two are the shell's."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker run`: the options of `serve`, then the command."""
    parser.usage = "%(prog)s [OPTION ...] -- COMMAND [ARGUMENT ...]"
    parser.description = (
        "Start a broker, run a command, and stop the broker. Example: minibroker run -- npm test. "
        "The command finds the broker on the standard ports, or through the environment variables "
        "AMQP_URL, RABBITMQ_HOST and RABBITMQ_PORT. Stand-ins for rabbitmqctl and the other "
        "RabbitMQ tools are on its PATH."
    )
    parser.epilog = (
        "The options are those of `minibroker serve`. The broker's whole log is shown "
        "only with --log-level. Exit status: that of the command, or 2 if the broker cannot start "
        "or an --init script fails."
    )
    parser.add_argument(
        "--init",
        action="append",
        default=[],
        metavar="SCRIPT",
        help="run a set-up script before the command, even one that ends by running "
        "rabbitmq-server: a file, a directory of *.sh files or a shell command; repeatable",
    )
    parser.add_argument(
        "--copy",
        action="append",
        default=[],
        metavar="PATH:CONTAINER_PATH",
        help="provide a file or directory to the broker and the set-up scripts under its path in "
        "the container, like a volume or a Dockerfile's COPY; repeatable",
    )
    parser.add_argument(
        "--service",
        metavar="NAME",
        help="the container's host name, which is replaced with localhost in the set-up scripts",
    )
    serve.add_options(parser, without=("ready-file", "parent-pid", "ctl-dir"))
    parser.add_argument(
        "words", nargs=argparse.REMAINDER, metavar="COMMAND", help="the command and its arguments"
    )
    parser.set_defaults(run=partial(_run, parser))


def _run(parser: argparse.ArgumentParser, options: argparse.Namespace) -> int:
    command = options.words[1:] if options.words[:1] == ["--"] else options.words
    if not command:
        parser.error("a command is required, as in: minibroker run -- pytest")
    if not all(options.init) or (options.service and not options.init):
        parser.error("a script is required, as in: --init init.sh")
    # Until the command starts, these signals must unwind the stack as SIGINT does.
    for each in filter(None, (signal.SIGTERM, SIGHUP)):
        if each != SIGHUP or signal.getsignal(each) is not signal.SIG_IGN:
            signal.signal(each, lambda number, _: sys.exit(SIGNAL_STATUS + number))
    try:
        return _run_with_broker(vars(options), command)
    except OptionError as error:
        report(str(error))
    except StartupError as error:
        print(str(error) or "minibroker run: the broker did not start", file=sys.stderr)
    except KeyboardInterrupt:
        return SIGNAL_STATUS + signal.SIGINT
    return CANNOT_START


def _run_with_broker(given: Mapping[str, Any], command: list[str]) -> int:
    with ServerProcess() as server, ExitStack() as stack:
        broker = RunBroker(server, given)
        stack.callback(broker.report_problems)
        if given["init"] or given["copy"]:
            try:
                _run_scripts(_prepare_scripts(broker, server.tools), broker, stack)
            except OSError as error:
                raise OptionError(f"the set-up failed: {error}") from None
        broker.ensure_running()
        if command[0] in TOOLS:
            command = [*tool_command(server.tools, command[0]), *command[1:]]
        try:
            return run_command(command, broker.environment(os.environ))
        except FileNotFoundError:
            report(f"{command[0]}: command not found")
            return NOT_FOUND
        except OSError as error:
            report(f"{command[0]}: {error.strerror or error}")
            return NOT_EXECUTABLE


def _prepare_scripts(broker: RunBroker, tools: Path) -> list[InitScript]:
    """Create the container's files, and make the broker read them if a script may change them."""
    given = broker.given
    files = ContainerFiles(tools.with_name("container"), tools, given["copy"], given["service"])
    config = given["config"] or os.environ.get("MINIBROKER_CONFIG")
    is_toml = bool(config) and is_own_file(str(config))
    private = files.populate(Path(config).expanduser() if config and not is_toml else None)
    scripts = [InitScript(each, files) for each in scripts_in(given["init"])]
    if given["copy"] or given["service"] or any(each.is_for_container for each in scripts):
        given["config"] = config if is_toml else str(private)
        names = [name for name in os.environ if name.startswith("RABBITMQ_")]
        broker.inherited |= dict(
            files.relocate(f"{name}={os.environ[name]}").split("=", 1) for name in names
        )
    return scripts


def _run_scripts(scripts: list[InitScript], broker: RunBroker, stack: ExitStack) -> None:
    """Run the scripts. Until one starts the server, they run without it, as a build step does."""
    first = next((index for index, each in enumerate(scripts) if each.starts_server), 0)
    for index, script in enumerate(scripts):
        if index >= first and not script.starts_server:
            broker.ensure_running()
        stack.enter_context(script.running(broker.environment(broker.inherited)))
        script.wait(broker.poll, report)
