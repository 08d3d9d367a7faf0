"""The Kombu transport for `minibroker+file:///dir`, which uses a shared data directory."""

from __future__ import annotations

import socket
from typing import Any
from urllib.parse import urlencode

from ..common.advice import did_you_mean
from ..common.directory_options import DIRECTORY_OPTIONS, START_TIMEOUT, DirectoryOptions
from ..common.file_urls import file_url, parse_file_url
from ..errors import LogError
from ..shared.connecting import connect_with
from ..version import __version__
from .conversions import base, exceptions, pyamqp
from .shared_connection import SharedConnection

SCHEME = "minibroker+file"
URL_PARAMETERS = (*DIRECTORY_OPTIONS, "shared")
"""`shared` has no effect. It is accepted so that a prefix is enough to adapt the client's URL."""
CONNECTION_OPTIONS = frozenset({
    "blocked_timeout", "client_properties", "confirm_publish", "connect_timeout", "on_blocked",
    "on_unblocked", "read_timeout", "write_timeout",
})  # fmt: skip
"""The transport options that are passed to `SharedConnection`."""


def names_directory(client: Any) -> bool:
    """Return whether a `kombu.Connection` has a `minibroker+file://` URL.

    Kombu passes `file:///dir` as the host, except for a URL that it takes from a failover list.
    """
    return client.transport_cls == SCHEME or (client.hostname or "").lower().startswith("file://")


def _parse_url(client: Any) -> tuple[str, dict[str, str]]:
    """Return the absolute directory and the query parameters of a `kombu.Connection`."""
    if client.alt:
        raise ValueError(
            f"{SCHEME}:// cannot be used in a failover list, and Kombu starts one at each ';': "
            "write %3B for a ';' in the path"
        )
    usage = (
        f"use {SCHEME}:///var/lib/app for an absolute path, or {SCHEME}://./app for a path in the "
        "current directory"
    )
    try:
        directory, query = parse_file_url(client.hostname or "")
    except ValueError:  # its advice, `file:app`, is a host name to Kombu
        directory, query = "", []
    if not directory:
        raise ValueError(f"minibroker+{client.hostname} does not name a directory: {usage}")
    for name, _ in query:
        if name not in URL_PARAMETERS:
            available = ", ".join(sorted(DIRECTORY_OPTIONS))
            hint = did_you_mean(name, URL_PARAMETERS) or f"; available: {available}"
            raise ValueError(f"unknown parameter {name!r} in broker URL{hint}")
    return directory, dict(query)


class SharedTransport(pyamqp.Transport):  # type: ignore[misc]  # Kombu has no type hints
    """Kombu's py-amqp transport, connected to the broker process of a data directory."""

    can_parse_url = True
    driver_name = "minibroker"
    implements = pyamqp.Transport.implements.extend(heartbeats=False)

    def __init__(self, client: Any, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        self._directory, self._parameters = _parse_url(client)
        # Clones, pools and pickles get an absolute path, in case the current directory changes.
        query = urlencode(self._parameters, safe=":")
        client.hostname = file_url(self._directory) + (f"?{query}" if query else "")

    @property
    def default_connection_params(self) -> dict[str, Any]:
        """No defaults, because a directory has no host, port or password."""
        return {}

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Return the URL in a form that Kombu accepts again. It contains no password to mask."""
        return f"minibroker+{uri}"

    def driver_version(self) -> str:
        """Return MiniBroker's version."""
        return __version__

    def get_manager(self, *args: Any, **kwargs: Any) -> Any:
        """Return Kombu's default manager, because py-amqp's requires RabbitMQ's HTTP port."""
        return base.Management(self)

    def establish_connection(self) -> SharedConnection:
        """Connect to the directory's broker, starting its process if none is running.

        Raises:
            amqp.exceptions.RecoverableConnectionError: The directory is locked or corrupt.
            OSError: The directory is not writable, or the broker did not answer in time.
            ValueError: A transport option is invalid.
        """
        client = self.client
        options = {
            "confirm_publish": True,
            "connect_timeout": client.connect_timeout,
            **self._parameters,
            **client.transport_options,
        }
        blocked_timeout = options.get("blocked_timeout")
        if not isinstance(blocked_timeout, int | float | None) or (blocked_timeout or 0) < 0:
            raise ValueError(f"blocked_timeout must be seconds or None, got {blocked_timeout!r}")
        connection = SharedConnection(
            lambda: self._dial(options),
            virtual_host=client.virtual_host,
            login_method="PLAIN",
            **{name: value for name, value in options.items() if name in CONNECTION_OPTIONS},
        )
        connection.client = client
        connection.connect()
        return connection

    def _dial(self, options: dict[str, Any]) -> socket.socket:
        storage, timeout = DirectoryOptions.for_application(options), options["connect_timeout"]
        try:
            return connect_with(self._directory, "broker", storage, timeout, START_TIMEOUT)
        except LogError as error:  # Kombu and Celery report and retry only connection errors
            text = f"cannot open the data directory {self._directory}: {error}"
            raise exceptions.RecoverableConnectionError(text) from error

    def register_with_event_loop(self, connection: SharedConnection, loop: Any) -> None:
        """Register a connection with a Kombu hub, which then handles its deliveries and events."""
        super().register_with_event_loop(connection, loop)
        loop.add_reader(connection.wakeup_fileno(), self.on_readable, connection, loop)
