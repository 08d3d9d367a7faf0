"""A client for the HTTP API of a running MiniBroker or RabbitMQ, or of a data directory.

The commands work without any extras installed.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import TYPE_CHECKING

from minibroker_client.settings.options import BACKENDS, family_of
from minibroker_client.transport import scheme_of

from ..common.file_urls import from_kombu_url, is_file_url
from ..common.protocol_number import check_peer
from ..common.urls import SOCKET_SCHEMES, is_url, read_url
from ..errors import LogCorrupt, LogError, LogLocked, describe_corruption
from .http_api import TIMEOUT, VHOST_SCOPED, HttpApi, NotFound, RequestRejected, Unreachable

if TYPE_CHECKING:
    from .directory import DataDirectory
    from .projects import Project

__all__ = ["VHOST_SCOPED", "Api", "NotFound", "RequestRejected", "Unreachable"]

URL_VARIABLE = "MINIBROKER_URL"
"""The environment variable that holds the broker's URL."""
NO_API = "none"
"""The value that `minibroker run` exports without an HTTP API, so that no other broker is used."""
VHOST_VARIABLE = "RABBITMQ_MANAGEMENT_VHOST"
"""The default of `--vhost`, which `minibroker run` sets. `MINIBROKER_VHOST` configures `serve`."""
SERVER_VHOST_VARIABLE = "RABBITMQ_DEFAULT_VHOST"
DEFAULT_URL = "http://guest:guest@localhost:15672"
URL_RULE = (
    f"The broker is taken from --url, then from the {URL_VARIABLE} environment variable, then from "
    f"`minibroker up` in this directory or a parent, and defaults to {DEFAULT_URL}."
)
URL_HELP = (
    "the broker's HTTP API, as http://user:password@host:15672, or a data directory, as file:///dir"
    " or minibroker+file:///dir"
)
RABBITMQ_MAX_BODY = 512 << 20
"""The highest `max_message_size` that RabbitMQ accepts. Its API does not report the setting."""
BACKEND_COMMANDS = ("queues", "peek", "publish", "purge", "move", "requeue")
"""The commands that also accept the URL of a backend."""
JOB_COMMANDS = ("jobs", "delayed", "cancel", "retry", "discard")
"""The commands that also accept the URL of PostgreSQL."""
EXTENSIONS = re.compile(
    r"\w+ /api/(celery|client-errors|definitions-preview|history|inactive-settings)\b.*"
    r"|POST /api/(queues|exchanges)/[^/]+/[^/]+/(?!(actions|get|publish)\b).*"
)
"""The requests that RabbitMQ lacks, which require a MiniBroker with the same protocol number."""


def chosen_url(url: str | None) -> str:
    """Return the value of `--url`, or else the URL in the environment, or else the default."""
    return from_kombu_url((os.environ.get(URL_VARIABLE) or DEFAULT_URL) if url is None else url)


def is_backend_url(url: str) -> bool:
    """Return whether a URL is for a backend, such as Redis or SQS."""
    return _family(url) in {*BACKENDS.split(), *SOCKET_SCHEMES}


def is_postgresql_url(url: str) -> bool:
    """Return whether a URL is for PostgreSQL."""
    return _family(url) == "postgresql"


def _family(url: str) -> str | None:
    scheme, found, _ = url.strip().lower().partition("://")
    return family_of(scheme_of(scheme).partition("+")[0]) if found else None


PORTS = {"http": 15672, "https": 443}
"""The default port for each scheme. A TLS proxy in front of the API normally listens on 443."""


class Api(HttpApi):
    """The HTTP API at a given URL, at the URL in `MINIBROKER_URL`, or of a project's broker."""

    _failures = (*HttpApi._failures, LogError)
    project: Project | None = None
    """The project of `minibroker up`, if its broker is used."""
    directory: DataDirectory | None = None
    _is_release_checked = False
    is_backend = False
    """Whether the URL is a backend's, which has no virtual hosts and counts reads as deliveries."""
    missing_queue_text = (
        "queue {name!r} does not exist in vhost {vhost!r}, so the message was dropped. "
        "Create it with `minibroker declare queue`."
    )
    no_route_text = (
        "exchange {exchange!r} in vhost {vhost!r} has no route to a queue for routing key "
        "{name!r}, so the message was dropped. Check with `minibroker bindings`."
    )

    def __init__(
        self, url: str | None = None, *, initialize: bool = False, project: Project | None = None
    ) -> None:
        """Parse the URL. Raises `ValueError`, without any password in it, if the URL is invalid.

        A `file:` URL must name a data directory or, with `initialize`, an empty directory. The
        broker of a `project` replaces the URL.
        """
        self.project = project
        url = chosen_url(url)
        if is_backend_url(url):
            raise ValueError(
                "this command requires a broker or a data directory; the commands for a backend "
                f"are {', '.join(BACKEND_COMMANDS)}, and on PostgreSQL {', '.join(JOB_COMMANDS)}"
            )
        if url == NO_API:
            raise ValueError("this command requires the HTTP API, which this broker does not have")
        if not url.strip():  # probably an unset variable in a script
            raise ValueError("the URL is empty")
        super().__init__()
        if self.project is not None and self.project.data is not None:
            from .directory import ProjectDirectory  # noqa: PLC0415 -- a server does not need it

            self.directory = ProjectDirectory(Path(self.project.data).as_uri(), initialize)
            self.address = str(self.project)
        elif is_file_url(url):
            from .directory import DataDirectory  # noqa: PLC0415 -- a server does not need it

            self.directory = DataDirectory(url, initialize)
            self.address = self.directory.path
        else:
            self._use_server(url.strip() if is_url(url) else f"http://{url.strip()}")

    def default_vhost(self) -> tuple[str, str | None]:
        """Return the virtual host of a command without `--vhost`, and the variable that names it.

        The environment variables describe a server, so they apply to no other kind of URL.
        """
        if self.project is None and (self.is_backend or self.directory is not None):
            return "/", None
        if vhost := os.environ.get(VHOST_VARIABLE):
            return vhost, VHOST_VARIABLE
        if self.project is not None:
            # Definitions or a script may have replaced the configured one.
            names = [each["name"] for each in self.get("vhosts", columns="name")]
            return names[0] if len(names) == 1 else self.project.vhost or "/", None
        if vhost := os.environ.get(SERVER_VHOST_VARIABLE):
            with suppress(NotFound):  # the variable may be meant for another server
                self.ensure_vhost(vhost)
                return vhost, SERVER_VHOST_VARIABLE
        return "/", None

    def ensure_vhost(self, vhost: str) -> None:
        """Raise `NotFound` if a virtual host does not exist."""
        if self.is_backend:
            return
        try:
            # Unlike `/api/vhosts/NAME`, this requires no administrator.
            self.get("exchanges", vhost, columns="name")
        except NotFound:
            raise NotFound(
                f"there is no virtual host {vhost!r}; list them with `minibroker vhosts`, and "
                "select one with --vhost"
            ) from None
        except RequestRejected:
            return  # the user has no access, which the command's own request reports

    def ensure_keeps_transient(self) -> None:
        """Raise `RequestRejected` if a transient object would be lost right after the command."""
        if self._stop_unused_broker():
            raise RequestRejected(
                "no program has the data directory open, so anything transient would be lost at "
                "once; omit --transient, or start the application or `minibroker serve` first"
            )

    def discard_abandoned_queues(self, vhost: str) -> None:
        """Remove the transient queues that a directory's last program has just left behind.

        Messages that were sent to them would be lost within seconds, when the broker exits.
        """
        if self.directory is not None and self.project is None:
            queues = self.get("queues", vhost, columns="durable")
            if not all(each["durable"] for each in queues):
                self._stop_unused_broker()

    def _stop_unused_broker(self) -> bool:
        """Stop a broker that runs only for commands, and return whether there was one."""
        if self.directory is None or self.project is not None or self.get("connections"):
            return False
        return self.directory.stop_if_idle()

    def max_body_size(self, other_bytes: int) -> int:
        """Return the size of the largest body that a request with `other_bytes` can publish."""
        try:
            limits = self.get("publish-limits")
        except NotFound:
            return RABBITMQ_MAX_BODY
        size: int = limits["max_message_size"]
        in_base64: int = (limits["max_request_size"] - other_bytes) // 4 * 3
        return size if self.directory is not None else min(size, in_base64)

    def send(
        self,
        method: str,
        path: str,
        content: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = TIMEOUT,
    ) -> tuple[int, str, bytes]:
        """Send a raw request, after checking the server's release if the request is an extension.

        Raises `Unreachable`, also for an incompatible release.
        """
        # A directory's handshake includes the check.
        if self.directory is None and EXTENSIONS.fullmatch(f"{method} {path}"):
            self._check_release()
        return super().send(method, path, content, headers, timeout)

    def _check_release(self) -> None:
        if self._is_release_checked:
            return
        with suppress(RequestRejected):  # the actual request reports a missing permission
            overview = self.get("overview")
            if isinstance(overview, dict) and "minibroker_version" in overview:
                check_peer("broker", overview, Unreachable)
            self._is_release_checked = True

    def _use_server(self, url: str) -> None:
        parts = read_url(url)
        if parts.scheme not in PORTS:
            raise ValueError(
                f"{parts.scheme}:// is not an HTTP API URL; use one such as {DEFAULT_URL}, or "
                "file:///dir for a data directory"
            )
        password = parts.password or ("guest" if parts.user is None else "")
        self._use_login(parts.user or "guest", password)
        kind = HTTPSConnection if parts.scheme == "https" else HTTPConnection
        host, port = parts.host or "localhost", parts.port or PORTS[parts.scheme]
        self._use_address(kind, host, port, parts.path)

    def _connect_for(self, method: str, path: str, timeout: float | None) -> HTTPConnection:
        if self.directory is None:
            return super()._connect_for(method, path, timeout)
        return self.directory.connect(method, path, timeout)

    def _describe_failure(self, error: Exception) -> str:
        if isinstance(error, ConnectionRefusedError) and self.project is not None:
            return (
                f"the broker of {self.address} is not running; start it with "
                f"{self.project.start_commands()}, or select another broker with --url"
            )
        if isinstance(error, LogLocked):
            return str(error)
        if isinstance(error, LogCorrupt):
            return f"cannot open {self.address}: {describe_corruption(error)}"
        if isinstance(error, LogError):
            return f"cannot open {self.address}: {error}"
        if isinstance(error, HTTPException) and self.directory is not None:
            return f"the broker process of {self.address} exited before it responded"
        hint = self._installation_hint() if isinstance(error, ConnectionRefusedError) else ""
        return super()._describe_failure(error) + hint

    def _installation_hint(self) -> str:
        """Return a hint if a local `minibroker serve` would be running without its HTTP API."""
        # This import adds 0.1 s, so it is done only after an error.
        from ..management.hosted_app import ensure_installed  # noqa: PLC0415 -- see above

        try:
            if self.address.rpartition(":")[0] in {"localhost", "127.0.0.1", "[::1]"}:
                ensure_installed()
        except ImportError as error:
            return f"; in `minibroker serve`, {error}"
        return ""
