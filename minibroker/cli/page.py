"""`minibroker page`: serves the web UI for a remote broker, such as RabbitMQ."""

from __future__ import annotations

import argparse
import sys
from typing import TYPE_CHECKING

from ..management.hosted_app import HostedApp
from .processes import stopped_by_signals
from .remote.api import DEFAULT_URL, Api, Unreachable

if TYPE_CHECKING:
    from starlette.applications import Starlette


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker page`."""
    parser.description = (
        "Serve MiniBroker's web UI for a remote broker, such as RabbitMQ with the management "
        "plugin. The web UI is accessible only from this machine."
    )
    parser.add_argument(
        "--url",
        metavar="URL",
        help=f"the broker's HTTP API, as http://user:password@host:15672 (default: {DEFAULT_URL})",
    )
    parser.add_argument(
        "--port", type=int, default=0, help="port for the web UI (default: any free port)"
    )
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    try:
        if not 0 <= options.port <= 65_535:
            raise ValueError(f"--port {options.port}: must be between 0 and 65535")
        api = Api(options.url)
        hosted = HostedApp(lambda: _application(api), _print_error, "127.0.0.1", options.port)
    except (ImportError, OSError, ValueError) as error:
        print(f"minibroker page: {error}", file=sys.stderr)
        return 2
    with stopped_by_signals(1) as stopping, hosted:
        print(f"page {hosted.url}", flush=True)
        while not stopping.wait(60):
            pass
    return 0


def _application(api: Api) -> Starlette:
    from ..management.ui_proxy import make  # noqa: PLC0415 -- an optional dependency

    return make(api.send, Unreachable)


def _print_error(action: str, error: BaseException) -> None:
    print(f"minibroker page: {action}: {error}", file=sys.stderr)
