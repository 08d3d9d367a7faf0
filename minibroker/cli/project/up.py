"""`minibroker up`: `serve --compose` with the project's data directory and the web UI."""

from __future__ import annotations

import argparse
import re
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from ...admin.projects import Project
from ...common.protocol_number import UPGRADE_PROJECT, check_peer
from ...common.userfiles import absolute_path
from ...container.project import control
from ...container.project.broker import ProjectBroker
from ...container.project.lookup import locate
from ...container.project.summary import describe_owner, print_notices, print_summary
from ...container.server_process import StartupError
from ...node.config import ServeConfig
from ...node.option_error import OptionError
from ...node.process import CANNOT_START
from .. import serve, setup_options
from .settings import resolve
from .stored_command import KEEP_LOGIN, StoredCommand, key_of, to_words

SECTIONS = {
    "common options": "compose-scripts|port|data",
    "Compose and set-up scripts": "compose|service|init|copy",
    "RabbitMQ version and configuration": "profile|floating-image|bitnami|config|.*definitions"
    "|default-queue-type",
    "MQTT and STOMP": ".*(mqtt|stomp).*",
    "addresses": "host|map-.*|unix",
    "users and logins": "user|vhost|loopback-users|anonymous-.*|auth-mechanisms|cert-login-from",
    "web UI, HTTP API and metrics": ".*management.*|title|cors-.*|history|metrics.*",
    "disk and memory": "fsync|disk-.*|drop-oldest|memory-limit",
    "limits and timeouts": "max-.*|.*-max|.*-timeout|heartbeat",
    "TLS": "tls-.*",
    "logging, supervision and testing": ".*",
}
"""The sections of the help. An option is in the first one whose pattern matches its name."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `docker compose up`, and the options of `minibroker serve`."""
    parser.usage = "%(prog)s [-d] [-f FILE] [options] [SERVICE]"
    parser.description = (
        "Start the project's broker, like the RabbitMQ service of its Compose file, or with the "
        "default settings if there is none. It has the web UI, and keeps its data until "
        "`minibroker down -v`. Commands in the project's directory and below it use this broker."
    )
    parser.epilog = (
        "Exit status: 0 on success or if it is already running with these settings, 2 if it cannot "
        "start or is running with other settings."
    )
    groups = {title: parser.add_argument_group(title) for title in SECTIONS}
    parser._action_groups.sort(key=lambda each: each.title not in SECTIONS)  # --help comes last

    def section(name: str) -> argparse._ArgumentGroup:
        return next(groups[it] for it in SECTIONS if re.fullmatch(SECTIONS[it], name))

    common = groups["common options"]
    common.add_argument(
        "-d", "--detach", action="store_true", help="run in the background; return when it is ready"
    )
    common.add_argument(
        "-f",
        "--file",
        dest="compose",
        action="append",
        metavar="FILE",
        help="use this Compose file instead of searching for one; repeatable",
    )
    common.add_argument(
        "--env-file",
        action="append",
        type=absolute_path,
        metavar="FILE",
        help="take the Compose file's variables from this file instead of .env; repeatable",
    )
    section("service").add_argument(
        "rabbitmq_service",
        nargs="?",
        metavar="SERVICE",
        help="the name of the RabbitMQ service, if the Compose file has several",
    )
    # `docker compose up --wait` does what `-d` does here.
    parser.add_argument("--wait", dest="detach", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument(KEEP_LOGIN, action="store_true", help=argparse.SUPPRESS)
    setup_options.add_arguments(parser, section)
    serve.add_options(parser, ["ctl-dir", "in-memory", "preload", "web-ui"], section)
    parser._option_string_actions[
        "--data"
    ].help = "use your own data directory, which `down -v` never deletes"
    parser.set_defaults(run=lambda options: start(vars(options)), command="up")


def start(given: Mapping[str, Any]) -> int:
    """Start the broker unless it is running, and return the exit status."""
    try:
        setup_options.check_profile(given)
        project, lock = control.claim(locate(given["compose"], given["env_file"] or ()).to_start())
        if lock is None:
            running = f"the broker of {project} is already running (process {project.run['pid']})"
            try:
                _check_unchanged(project, given)
            except ValueError as error:
                raise ValueError(f"{running}, but {error}") from None
            print_summary(project, [running])
            return 0
        if not given["detach"]:
            with lock:
                try:
                    return _serve(project, given)
                finally:
                    control.keep_reserve(project)
        status = control.start_in_background(project, lock, to_words(given))
        if status == 0 and (project := project.reloaded()).run:
            print_summary(project, project.run["notices"])
    except KeyboardInterrupt:
        return 130
    except (OSError, StartupError, ValueError) as error:
        serve.print_failure(error)
        return CANNOT_START
    return status


def _serve(project: Project, given: Mapping[str, Any]) -> int:
    settings = resolve(project, given)
    key = project.command["key"] if given["keep_login"] and project.command else key_of(given)
    command = asdict(StoredCommand.of(given, settings, key))
    broker = ProjectBroker(settings.options, settings.container, project, settings.notices, command)
    try:
        return broker.run()
    except StartupError as error:
        serve.print_failure(error)
        print_notices([*settings.notices, *_port_conflicts(broker.own_config)])
        return CANNOT_START


def _port_conflicts(config: ServeConfig) -> list[str]:
    """Name the projects that have a port without which the broker cannot start."""
    required = {
        each.port
        for each in config.listeners
        if not each.is_replaceable and not (each.protocol.is_http and each.origin == "default")
    }
    owners = [*filter(None, map(describe_owner, sorted(required)))]
    advice = "to run both, pass another --port, and change this project's URLs to match"
    return [*owners, advice] if owners else []


def _check_unchanged(project: Project, given: Mapping[str, Any]) -> None:
    """Raise `ValueError` unless the running broker is the one that this command would start."""
    check_peer("broker", project.run, ValueError, UPGRADE_PROJECT)
    stored = StoredCommand.last_of(project)
    if given["compose_scripts"] is None:  # the user has already decided
        with stored.repeated() as earlier:
            given = {**given, "compose_scripts": earlier["compose_scripts"]}
    try:
        settings = resolve(project.reloaded(), given, is_quiet=True)
    except OptionError as error:
        raise ValueError(f"these settings cannot be applied: {error}") from None
    now = StoredCommand.of(given, settings, key_of(given))
    changes = settings.fingerprint.changes_since(stored.hashes)
    advice = "run `minibroker down` and start it again"
    if now.service != stored.service and given["rabbitmq_service"]:
        raise ValueError(f"it was not started as the service {now.service}; {advice}")
    if now.key != stored.key and (changes or now.has_secrets or stored.has_secrets):
        raise ValueError(f"it was started with other options; to apply these, {advice}")
    if changes:
        if not (stored.omitted or stored.new_option_variables(settings)):
            advice = "run `minibroker restart`"
        verb = "has" if len(changes) == 1 else "have"
        raise ValueError(
            f"{', '.join(changes)} {verb} been modified since the start; to apply that, {advice}"
        )
