"""Node names, and the content of the `--ctl-dir`: private node directories and start requests."""

from __future__ import annotations

import json
import os
import re
import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, TypedDict
from urllib.parse import quote

from ...node.container_view import BROKER_FILE, ContainerView
from ...server.node_name import node_name
from ...storage.segments.ownership import adopt_folder

POLL_INTERVAL = 0.02


class PreviousRun(TypedDict):
    """The content of `NodeDirectory.options`."""

    parent: int
    directory: str
    """The working directory."""
    given: dict[str, Any]
    """The command line, as `collect` takes it."""
    variables: dict[str, str]
    """The result of `NodeDirectory.options_of_variables` in that run's environment."""
    environment: dict[str, str]
    """The result of `startup_variables` there."""
    ports: dict[str, list[int]]
    plugins: list[str]
    disabled_plugins: list[str]


def startup_variables() -> dict[str, str]:
    """Return the environment variables that configure a node when it starts."""
    pattern = re.compile(r"RABBITMQ_(DEFAULT_|NODE_|MNESIA_|SERVER_|ENABLED_|(ADVANCED_)?CONF)")
    return {name: value for name, value in os.environ.items() if pattern.match(name)}


class NodeDirectory:
    """The directory of one node. Write access to it is the permission to manage the node.

    Args:
        ctl_dir: The directory that contains the directories of all nodes.
        name: The node's name, with or without a host. Defaults to `RABBITMQ_NODENAME`.
    """

    def __init__(self, ctl_dir: str, name: str | None = None) -> None:
        view = ContainerView.read(ctl_dir and Path(ctl_dir, BROKER_FILE))
        configured = view.variables.get("RABBITMQ_NODENAME", "")
        self.name = node_name(name or os.environ.get("RABBITMQ_NODENAME") or configured)
        prefix, _, host = self.name.partition("@")
        full_host = socket.gethostname()
        is_local = host in {"localhost", "127.0.0.1", full_host, full_host.partition(".")[0]}
        is_local |= host.lower() in view.host_names or host == configured.partition("@")[2]
        folder = quote(prefix if is_local else self.name, "@")
        self.path = Path(ctl_dir).absolute() / f"node-{folder}"
        self.config = self.path / "etc"
        """The configuration directory of a node that has no other."""
        self.options = self.path / "options.json"
        """The options of the node's last run, with which `rabbitmq-server` starts it again."""
        self.stopped_state = self.path / "stopped"
        """The durable state of an in-memory node, between its stop and its next start."""
        self.log = self.path / "server.log"
        """The log of a node that was started with `-detached`."""

    @property
    def plugins_file(self) -> Path:
        """The file that lists the enabled plugins."""
        given = os.environ.get("RABBITMQ_ENABLED_PLUGINS_FILE")
        return Path(given) if given else self.config / "enabled_plugins"

    def options_of_variables(self) -> dict[str, str]:
        """Return the port and the data directory. With `--config`, `serve` reads the others."""
        options = {}
        if port := os.environ.get("RABBITMQ_NODE_PORT"):
            options["port"] = port
        # The data has a directory of its own, because RabbitMQ may use the same base.
        if node_data := os.environ.get("RABBITMQ_MNESIA_DIR"):
            options["data"] = str(Path(node_data) / "minibroker")
        elif base := os.environ.get("RABBITMQ_MNESIA_BASE"):
            options["data"] = str(Path(base) / f"minibroker-{self.path.name}")
        return options

    def create(self) -> None:
        """Create the directory, and make it private to its owner. Raises `OSError`."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        for folder in (self.path, self.config):
            try:
                folder.mkdir(0o700)
            except FileExistsError:
                continue
            adopt_folder(folder, folder.parent)
        self.path.chmod(0o700)


class StartRequest:
    """Asks `minibroker run` to start the broker with the environment of `rabbitmq-server`."""

    def __init__(self, ctl_dir: Path) -> None:
        self._file = ctl_dir / "start-request.json"

    def expect(self) -> None:
        """Make `rabbitmq-server` send a request instead of starting a broker of its own."""
        self._file.touch(0o600)

    def send(self) -> bool:
        """Send a request and wait until it is finished. Return false if none is expected."""
        try:
            with self._file.open("r+", encoding="ascii") as file:
                if not file.read(1):
                    json.dump(dict(os.environ), file)
        except FileNotFoundError:
            return False
        while self._file.exists():
            time.sleep(POLL_INTERVAL)
        return True

    def receive(self) -> dict[str, str] | None:
        """Return the environment of a complete request, or `None` if there is none yet."""
        with suppress(FileNotFoundError, ValueError):
            return dict(json.loads(self._file.read_bytes()))
        return None

    def finish(self) -> None:
        """Let the sender continue, and expect no further request."""
        self._file.unlink(missing_ok=True)
