"""Resolves a container's paths, host names and ports in the program that uses them.

A shell opens files itself, so a script's text gets the private root directory in front of its
container paths. Only the receiving program can distinguish the directory `/app` from the virtual
host `/app`. The root's name is random, so that program removes it from all of its input, and then
locates the arguments that are files.
"""

from __future__ import annotations

import json
import os
import posixpath
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

VARIABLE = "_MINIBROKER_CONTAINER"
"""The environment variable with the path of a view's file."""
BROKER_FILE = "container.json"
"""The name of the broker's own view in its `--ctl-dir`."""
LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")


class ContainerView:
    """A container as its programs see it. Without fields, the view changes nothing."""

    def __init__(self, **fields: Any) -> None:
        self.root: str = fields.get("root", "")
        """The directory that takes the place of `/`."""
        self.config: str | None = fields.get("config")
        """The local path of `/etc/rabbitmq`."""
        self.paths: list[str] = fields.get("paths", [])
        """The container paths that are always below `root`, with their contents."""
        self.host_names: list[str] = fields.get("host_names", [])
        """The broker's host names, in lower case."""
        self.ready_file: str = fields.get("ready_file", "")
        self.listeners: list[tuple[int, str, int]] = fields.get("listeners", [])
        """Each port in the container, its listener's name, and its index among such listeners."""
        self.variables: dict[str, str] = fields.get("variables", {})
        self.has_scripts: bool = fields.get("has_scripts", False)

    @classmethod
    def read(cls, file: str | Path | None) -> ContainerView:
        """Return the view in a file, or an empty view if there is no such file."""
        try:
            return cls(**json.loads(Path(file).read_bytes())) if file else cls()
        except OSError:
            return cls()

    @classmethod
    def current(cls, environment: Mapping[str, str] = os.environ) -> ContainerView:
        """Return the view of the process with this environment."""
        return cls.read(environment.get(VARIABLE))

    def write(self, file: Path) -> None:
        """Store the view atomically, in a private directory. Raises `OSError`."""
        incomplete = file.with_suffix(".partial")
        incomplete.write_text(json.dumps(vars(self)), encoding="ascii")
        incomplete.replace(file)

    def original(self, text: str) -> str:
        """Return a text without the root directory, which a script may have encoded for a URL."""
        for slash in ("/", "%2F", "%2f", "\\/") if self.root else ():
            text = text.replace(self.root.replace("/", slash), "")
        return text

    def original_bytes(self, data: bytes) -> bytes:
        """Return data without the root directory."""
        return data.replace(os.fsencode(self.root), b"") if self.root else data

    def local_path(self, path: str) -> str:
        """Return the local path for a path in the container. Other paths are unchanged."""
        if not self.root or not path.startswith("/") or path.startswith(self.root):
            return path
        inner = posixpath.normpath(path)
        local, folder = self.root + inner, posixpath.dirname(inner)
        if os.path.lexists(local) or any(f"{inner}/".startswith(f"{it}/") for it in self.paths):
            return local
        is_on_host = os.path.lexists(inner if folder == "/" else folder)
        return local if not is_on_host and os.path.lexists(self.root + folder) else path

    def ready(self) -> dict[str, Any]:
        """Return the content of the broker's ready file, which is empty while it is stopped."""
        try:
            return dict(json.loads(Path(self.ready_file).read_bytes()))
        except OSError:
            return {}

    def ports(self) -> dict[int, int]:
        """Return the actual port for each of the container's ports that is open."""
        actual = self.ready().get("ports", {})
        return {
            port: actual[protocol][index]
            for port, protocol, index in self.listeners
            if index < len(actual.get(protocol, ()))
        }

    def address(self, host: str, port: int) -> tuple[str, int]:
        """Return the local address for an address in the container. Other addresses are unchanged.

        Raises:
            ConnectionRefusedError: The broker has no such port now. On this machine, the port may
                belong to another program.
        """
        is_service = host.lower() in self.host_names
        is_container_port = any(it[0] == port for it in self.listeners)
        is_local = host in {*LOCAL_HOSTS, socket.gethostname()}
        if not self.root or not (is_service or (is_local and is_container_port)):
            return host, port
        ready, ports = self.ready(), self.ports()
        is_actual = any(port in each for each in ready.get("ports", {}).values())
        if not is_actual and port not in ports:
            raise ConnectionRefusedError(f"the broker does not listen on {host}:{port}")
        bound = urlsplit(ready.get("url", "")).hostname
        if bound and bound not in {*LOCAL_HOSTS, "0.0.0.0", "::"}:
            host = bound
        elif host not in LOCAL_HOSTS:
            host = "localhost"
        return host, port if is_actual and not is_service else ports.get(port, port)
