"""`minibroker run`: runs a command, such as a test suite, while a broker is running."""

from __future__ import annotations

import argparse
import os
import re
import signal
import sys
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack, closing
from functools import partial
from typing import Any
from urllib.parse import quote, urlsplit

from ..common.safe_text import safe_message
from ..management.hosted_app import ensure_installed
from ..model.users import GUEST
from ..server.settings import OPTIONS, OptionError
from . import serve
from .accounts import accounts_of
from .init_script import InitScript, install_entrypoint, scripts_in
from .listeners import HTTP_PORT_OFFSETS
from .options import collect
from .rabbitmq_tools.launchers import TOOLS, tool_command
from .remote.api import URL_VARIABLE
from .run_command import SIGNAL_STATUS, run_command
from .server_process import ServerProcess, StartupError

CANNOT_START, NOT_EXECUTABLE, NOT_FOUND = 2, 126, 127
"""Exit statuses. The last two are the shell's."""
LOG_LINES = 20
"""Maximum number of the broker's log lines that are shown after the command."""
PORT_VARIABLES = {
    "amqp/ssl": "RABBITMQ_TLS_PORT",
    "mqtt/ssl": "RABBITMQ_MQTT_TLS_PORT",
    "https": "RABBITMQ_MANAGEMENT_TLS_PORT",
    "https/prometheus": "RABBITMQ_METRICS_TLS_PORT",
    "http/web-mqtt": "RABBITMQ_WEB_MQTT_PORT",
    "https/web-mqtt": "RABBITMQ_WEB_MQTT_TLS_PORT",
}
_SETUP_PROBLEM = re.compile("TLS handshake failed|has no effect|listener is off|node starts empty")
"""Matches the warnings about a set-up whose cause a client cannot see."""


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
    serve.add_options(parser, without=("ready-file", "parent-pid", "ctl-dir"))
    parser.add_argument(
        "words", nargs=argparse.REMAINDER, metavar="COMMAND", help="the command and its arguments"
    )
    parser.set_defaults(run=partial(_run, parser))


def _run(parser: argparse.ArgumentParser, options: argparse.Namespace) -> int:
    command = options.words[1:] if options.words[:1] == ["--"] else options.words
    if not command:
        parser.error("a command is required, as in: minibroker run -- pytest")
    # Until the command starts, SIGTERM must unwind the stack as SIGINT does.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(SIGNAL_STATUS + number))
    try:
        return _run_with_broker(vars(options), command)
    except OptionError as error:
        _report(str(error))
    except StartupError as error:
        print(str(error) or "minibroker run: the broker did not start", file=sys.stderr)
    except KeyboardInterrupt:
        return SIGNAL_STATUS + signal.SIGINT
    return CANNOT_START


def _run_with_broker(given: Mapping[str, Any], command: list[str]) -> int:
    values = collect(given, os.environ)
    is_quiet = not (given["log_level"] or os.environ.get("MINIBROKER_LOG_LEVEL"))
    options = _serve_options({**given, "log_level": "warning"} if is_quiet else given)
    with ServerProcess(options, os.environ, capture_log=is_quiet) as server, ExitStack() as stack:
        ready = server.wait_until_ready()
        print(startup_log := server.log(), end="", file=sys.stderr, flush=True)
        stack.callback(lambda: _report_setup_problems(server.log().removeprefix(startup_log)))
        _check_http(values, ready)
        for each in scripts_in(given["init"]):
            install_entrypoint(server.tools)
            script = InitScript(each, _environment(server, values, ready))
            stack.enter_context(closing(script))
            script.wait(lambda: server.ready() is not None, _report)
            ready = server.ensure_running()
        return _run_command(server, command, _environment(server, values, ready))


def _environment(
    server: ServerProcess, values: Mapping[str, Any], ready: Mapping[str, Any]
) -> dict[str, str]:
    return server.with_tools({**os.environ, **_variables(values, ready)})


def _run_command(server: ServerProcess, command: list[str], environment: Mapping[str, str]) -> int:
    if command[0] in TOOLS:
        command = [*tool_command(server.tools, command[0]), *command[1:]]
    try:
        status = run_command(command, environment)
    except FileNotFoundError:
        _report(f"{command[0]}: command not found")
        return NOT_FOUND
    except OSError as error:
        _report(f"{command[0]}: {error.strerror or error}")
        return NOT_EXECUTABLE
    if server.process.poll():  # `rabbitmqctl stop` exits with 0
        _report(f"the broker exited early, with status {server.process.returncode}")
        print(*server.log().splitlines(True)[-LOG_LINES:], sep="", file=sys.stderr)
    return status


def _report_setup_problems(log: str) -> None:
    """Show each distinct warning about the set-up once, without its time."""
    lines = filter(_SETUP_PROBLEM.search, log.splitlines())
    found = Counter(re.sub(r'^\S+ \S+ WARNING +|"time": "[^"]*", ', "", line) for line in lines)
    for text, count in list(found.items())[:LOG_LINES]:
        _report(text if count == 1 else f"{text} ({count} times)")


def _report(text: str) -> None:
    print(f"minibroker run: {safe_message(text)}", file=sys.stderr, flush=True)


def _serve_options(given: Mapping[str, Any]) -> list[str]:
    """Convert the parsed options back into arguments for `minibroker serve`."""
    words = [f"--config={given['config']}"] if given["config"] else []
    for option in OPTIONS:
        value = given.get(option.key)
        if value is not None:
            values = value if isinstance(value, list) else [value]
            words += [f"--{option.name}" + ("" if option.flag else f"={each}") for each in values]
    return words


def _check_http(values: Mapping[str, Any], ready: Mapping[str, Any]) -> None:
    """Raise `OptionError` if an HTTP endpoint's default port is in use.

    `serve` continues without the endpoint, but the command would then reach the other program.
    """
    for name, offset in HTTP_PORT_OFFSETS.items():
        if values["no-management"] or values[name] is not None or ready[name] is not None:
            continue
        try:
            ensure_installed()
        except ImportError as error:
            _report(f"running without the HTTP API, because {error}")
            return
        raise OptionError(
            f"cannot listen on {values['host']}:{values['port'] + offset} (another program is "
            f"listening there; choose another --{name}, 0 for any free port, or none)"
        )


def _variables(values: Mapping[str, Any], ready: Mapping[str, Any]) -> dict[str, str]:
    """Return the environment variables that describe the running broker."""
    user, password, vhost = _login(values)
    credentials = f"://{quote(user, safe='')}:{quote(password, safe='')}@"
    amqp = urlsplit(ready["url"])
    # A URL without a path is the only form that all clients read as the virtual host `/`.
    path = "" if vhost == "/" else f"/{quote(vhost, safe='')}"
    url = ready["url"].replace("://", credentials, 1) + path
    found = {
        "AMQP_URL": url,
        "RABBITMQ_URL": url,
        "RABBITMQ_HOST": amqp.hostname,
        "RABBITMQ_PORT": amqp.port,
        "MINIBROKER_TEST_CONTROL_URL": ready["control"],
    }
    if ready["management"] is not None:
        found["RABBITMQ_MANAGEMENT_URL"] = ready["management"]
        found[URL_VARIABLE] = ready["management"].replace("://", credentials, 1)
    for name in ("management", "metrics", "mqtt"):
        if ready[name] is not None:
            found[f"RABBITMQ_{name.upper()}_PORT"] = urlsplit(ready[name]).port
    for protocol in PORT_VARIABLES.keys() & ready["ports"].keys():
        found[PORT_VARIABLES[protocol]] = ready["ports"][protocol][0]
    return {name: str(value) for name, value in found.items() if value is not None}


def _login(values: Mapping[str, Any]) -> tuple[str, str, str]:
    """Return the user, password and virtual host for the exported URLs."""
    default = values["default-user"]
    if default is not None and not default.is_implicit:
        return default.name, default.password, default.vhost
    vhost = "/" if default is None else default.vhost
    for account in accounts_of(values):
        if account.password is not None:
            permitted = list(account.permissions or [vhost])
            return account.name, account.password, vhost if vhost in permitted else permitted[0]
    return GUEST, GUEST, vhost
