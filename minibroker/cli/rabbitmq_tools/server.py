"""`rabbitmq-server`: runs `minibroker serve` as the `RABBITMQ_*` variables describe."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from .. import main as run_minibroker
from .client import NodeClient
from .errors import USAGE, Failure, NodeDown
from .launchers import PYTHON_OPTIONS
from .nodes import NodeDirectory

POLL_INTERVAL = 0.02
"""Seconds between checks of a detached node that is starting."""
WINDOWS_DETACHED = 0x00000008 | 0x00000200
"""`DETACHED_PROCESS` and `CREATE_NEW_PROCESS_GROUP`."""


def main(arguments: Sequence[str], directory: NodeDirectory, parent_pid: int | None) -> int:
    """Run the node, or use it if it is already running, and return the exit status."""
    for argument in arguments:
        if argument not in {"-detached", "--detached", "start"}:
            raise Failure(USAGE, f"MiniBroker's rabbitmq-server does not support {argument!r}")
    is_detached = any(each.endswith("-detached") for each in arguments)
    node = NodeClient(directory, None)
    with suppress(NodeDown):
        return _use_running(node, is_detached)
    directory.create()
    if is_detached:
        return _start_detached(node, directory)
    _write_pid_file(os.getpid())
    options = _previous_options(directory, parent_pid) or _default_options(directory, parent_pid)
    options |= _options_of_variables(directory)
    return run_minibroker(["serve", *_command_line(options)])


def _use_running(node: NodeClient, is_detached: bool) -> int:
    """Act as the process of a running node. Raises `NodeDown` if there is none."""
    found = node.description
    print(f"Node {found['name']} is already running on port {found['port']}.", file=sys.stderr)
    node.perform("start_app")
    _write_pid_file(found["pid"])
    if is_detached:
        return 0
    with suppress(NodeDown):
        try:
            signal.signal(signal.SIGTERM, signal.default_int_handler)
            print("Server startup complete", flush=True)
            node.perform("describe", until_exit=True)
        except KeyboardInterrupt:
            node.perform("stop", until_exit=True)
    return 0


def _start_detached(node: NodeClient, directory: NodeDirectory) -> int:
    """Run this launcher again in the background, and wait until the node is ready."""
    log = directory.path / "server.log"
    detached: dict[str, Any] = (
        {"creationflags": WINDOWS_DETACHED} if os.name == "nt" else {"start_new_session": True}
    )
    command = [sys.executable, *PYTHON_OPTIONS, sys.argv[0], "rabbitmq-server"]
    with log.open("wb") as file:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **detached
        )
    while process.poll() is None:
        with suppress(NodeDown):
            node.perform("describe")
            return 0
        time.sleep(POLL_INTERVAL)
    raise Failure(1, log.read_text(encoding="utf-8", errors="replace"))


def _write_pid_file(pid: int) -> None:
    if path := os.environ.get("RABBITMQ_PID_FILE"):
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_text(str(pid), encoding="ascii")


def _previous_options(directory: NodeDirectory, parent_pid: int | None) -> dict[str, Any] | None:
    """Return the options of a node that the parent has started, and enter its working directory."""
    try:
        previous = json.loads(directory.options.read_bytes())
    except (FileNotFoundError, ValueError):
        return None
    if previous["parent"] != parent_pid:
        return None
    os.chdir(previous["directory"])
    return dict(previous["options"])


def _default_options(directory: NodeDirectory, parent_pid: int | None) -> dict[str, Any]:
    options: dict[str, Any] = {"ctl-dir": directory.path.parent}
    if parent_pid is not None and parent_pid > 1:  # process 1 never exits
        options["parent-pid"] = parent_pid
    if not os.environ.get("MINIBROKER_CONFIG"):
        options["config"] = directory.config
    if not os.environ.get("MINIBROKER_DATA"):
        options["data"] = directory.path / "data"
    return options


def _options_of_variables(directory: NodeDirectory) -> dict[str, Any]:
    """Return the port and the data directory. `--config` makes `serve` read the other variables."""
    options: dict[str, Any] = {}
    if port := os.environ.get("RABBITMQ_NODE_PORT"):
        options["port"] = port
    # The data has a directory of its own, because RabbitMQ may use the same base.
    if node_data := os.environ.get("RABBITMQ_MNESIA_DIR"):
        options["data"] = Path(node_data) / "minibroker"
    elif base := os.environ.get("RABBITMQ_MNESIA_BASE"):
        options["data"] = Path(base) / f"minibroker-{directory.path.name}"
    return options


def _command_line(options: dict[str, Any]) -> list[str]:
    return [
        f"--{name}" if each is True else f"--{name}={each}"
        for name, value in options.items()
        for each in (value if isinstance(value, list) else [value])
        if each
    ]
