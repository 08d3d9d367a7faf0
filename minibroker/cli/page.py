"""`minibroker page`: serves the web UI for a data directory or a remote broker."""

from __future__ import annotations

import argparse
import secrets
import sys
from functools import partial
from typing import TYPE_CHECKING

from ..admin.api import URL_HELP, URL_RULE, Api, Unreachable
from ..management.hosted_app import HostedApp, ensure_installed
from ..processes.signals import stopped_by_signals
from .broker_choice import open_api

if TYPE_CHECKING:
    from starlette.types import ASGIApp


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker page`."""
    parser.description = (
        "Serve MiniBroker's web UI for a data directory, or for a remote broker such as RabbitMQ "
        "with the management plugin. The web UI is accessible only from this machine. For a data "
        "directory, the printed URL contains a secret token."
    )
    parser.epilog = URL_RULE
    parser.add_argument("--url", metavar="URL", help=URL_HELP)
    parser.add_argument(
        "--port", type=int, default=0, help="port for the web UI (default: any free port)"
    )
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    try:
        if not 0 <= options.port <= 65_535:
            raise ValueError(f"--port {options.port}: must be between 0 and 65535")
        api = open_api(options.url)
        token = None
        if api.directory is not None:
            ensure_installed()
            api.get("whoami")  # report a locked or unwritable directory now
            token = secrets.token_urlsafe(16)
        make = partial(_application, api, token)
        hosted = HostedApp(make, _print_error, "127.0.0.1", options.port)
    except (ImportError, OSError, Unreachable, ValueError) as error:
        print(f"minibroker page: {error}", file=sys.stderr)
        return 2
    with stopped_by_signals(1) as stopping, hosted:
        print("page", hosted.url if token is None else f"{hosted.url}/{token}/", flush=True)
        stopping.wait()
    return 0


def _application(api: Api, token: str | None) -> ASGIApp:
    from ..management.ui_proxy import behind_token, make  # noqa: PLC0415 -- an optional dependency

    proxy = make(api.send, Unreachable)
    return proxy if token is None else behind_token(token, proxy)


def _print_error(action: str, error: BaseException) -> None:
    print(f"minibroker page: {action}: {error}", file=sys.stderr)
