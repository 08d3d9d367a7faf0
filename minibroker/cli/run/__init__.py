"""`minibroker run`: runs a command, such as a test suite, while a broker is running."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Mapping
from functools import partial
from typing import Any

from ...container.rabbitmq_tools.launchers import TOOLS, tool_command
from ...container.server_process import ServerProcess, StartupError
from ...container.setup.run_broker import report
from ...container.setup.sequence import running_broker
from ...node.option_error import OptionError
from ...node.process import CANNOT_START
from ...processes.foreground import SIGNAL_STATUS, CannotRun, run_command
from ...processes.readiness import NotReady
from ...processes.signals import SIGHUP
from .. import serve, setup_options
from . import applications

EXPLORE_OPTIONS = ("supervised", "reset", "explore_option", "baseline")
"""The options that require `--explore`."""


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
        "only with --log-level. Exit status: that of the command, or 2 if the broker or an --app "
        "cannot start, or a script fails. It is 1 if the command passes, but an --app fails, a "
        "fault of --test never fires, or --explore finds a problem or an unproven queue."
    )
    setup_options.add_arguments(parser)
    _add_application_arguments(parser)
    serve.add_options(
        parser, without=("ready-file", "parent-pid", "ctl-dir", "preload", "in-memory")
    )
    parser.add_argument(
        "words", nargs=argparse.REMAINDER, metavar="COMMAND", help="the command and its arguments"
    )
    parser.set_defaults(run=partial(_run, parser), command="run")


def _add_application_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("applications and fault exploration")
    group.add_argument(
        "--app",
        action=applications.AddApplication,
        default=[],
        metavar="SHELL_COMMAND",
        help="start an application before the command, wait until it is connected, and stop it "
        "afterwards; its output is shown on a failure; repeatable",
    )
    group.add_argument(
        "--wait-for",
        action=applications.AddCondition,
        metavar="QUEUE|:PORT",
        help="instead, wait until the preceding --app consumes from this queue or listens on this "
        "TCP port; repeatable",
    )
    group.add_argument(
        "--explore",
        action="store_true",
        help="rerun the command with a crash, a lost connection, a nack or a broker restart at "
        "each publish, delivery and ack of the applications, and explain the failures",
    )
    group.add_argument(
        "--reset",
        metavar="SHELL_COMMAND",
        help="clear the applications' own state, such as a database, before each run",
    )
    group.add_argument(
        "--supervised",
        action="store_true",
        help="start an application again if it exits, as systemd or Kubernetes would",
    )
    group.add_argument(
        "--explore-option",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="an option of exploration, such as \"exclude_faults=['nack']\"; repeatable",
    )
    group.add_argument(
        "--case", help="explore only this fault, such as lose-ack:orders:1, and show all output"
    )
    group.add_argument(
        "--baseline",
        metavar="FILE",
        help="the file of accepted findings (default: minibroker-baseline.json)",
    )
    group.add_argument(
        "--update-baseline", action="store_true", help="explore, and accept all findings"
    )


def _check_exploration(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    options.explore = options.explore or options.update_baseline or options.case is not None
    if options.explore and not options.app:
        parser.error(
            "--explore requires --app, because only the application's connections get faults, and "
            "a crash must be able to start it again: minibroker run --explore --app 'node "
            "worker.js' -- npm test. If pytest runs the application in its own process, use pytest "
            "--minibroker-explore"
        )
    for name in EXPLORE_OPTIONS:
        if getattr(options, name) and not options.explore:
            parser.error(f"--{name.replace('_', '-')} requires --explore")


def _run(parser: argparse.ArgumentParser, options: argparse.Namespace) -> int:
    command = options.words[1:] if options.words[:1] == ["--"] else options.words
    if not command:
        parser.error("a command is required, as in: minibroker run -- pytest")
    if not all(options.init):
        parser.error("a script is required, as in: --init init.sh")
    _check_exploration(parser, options)
    # Until the command starts, these signals must unwind the stack as SIGINT does.
    for each in filter(None, (signal.SIGTERM, SIGHUP)):
        if each != SIGHUP or signal.getsignal(each) is not signal.SIG_IGN:
            signal.signal(each, lambda number, _: sys.exit(SIGNAL_STATUS + number))
    return _run_and_report(vars(options), command)


def _run_and_report(given: Mapping[str, Any], command: list[str]) -> int:
    try:
        if given["explore"]:
            from .exploration import explore  # noqa: PLC0415 -- imports the test kit

            return explore(given, command)
        return _run_once(given, command)
    except OptionError as error:
        report(str(error))
    except NotReady as error:
        applications.report_with_output(str(error))
    except CannotRun as error:
        report(str(error))
        return error.status
    except StartupError as error:
        print(str(error) or "minibroker run: the broker did not start", file=sys.stderr)
    except KeyboardInterrupt:
        return SIGNAL_STATUS + signal.SIGINT
    return CANNOT_START


def _run_once(given: Mapping[str, Any], command: list[str]) -> int:
    options, container = setup_options.resolve(given)
    with ServerProcess() as server, running_broker(server, options, container) as environment:
        if command[0] in TOOLS:
            command = [*tool_command(server.tools, command[0]), *command[1:]]
        run = partial(run_command, command, environment)
        if given["app"]:
            run = partial(applications.run_beside, run, given, environment, server.node)
        if status := run():
            return status
        for text in (unused := server.unused_faults()):
            report(f"{text}; if it does not have to fire, make it optional")
        return int(bool(unused))
