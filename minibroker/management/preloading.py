"""Loads the code and the files that the HTTP server otherwise loads for its first requests."""

from __future__ import annotations

import anyio
from starlette.applications import Starlette

from .http_server import HttpServer
from .routes.cli_download import rabbitmqadmin_script
from .routes.ui_files import read_ui_files


def preload_web_server() -> None:
    """Load the web UI and the server's libraries. No event loop may be running in this thread."""
    read_ui_files()
    rabbitmqadmin_script()
    HttpServer(Starlette(), timeout=0).config.load()
    anyio.run(anyio.sleep, 0)  # anyio imports its asyncio backend on first use
