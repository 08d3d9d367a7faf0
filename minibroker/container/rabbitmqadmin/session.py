"""The connection to the broker that the global options select."""

from __future__ import annotations

import os
import ssl
import sys
from collections.abc import Mapping
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from ...admin.http_api import HttpApi, NotFound, RequestRejected, Unreachable, api_path
from ...common.userfiles import read_limited
from ...node.container_view import LOCAL_HOSTS, ContainerView
from .settings import UsageError, number

DEFAULT_PORT = 15672
DEFAULT_TIMEOUT = 120
MAX_FILE_SIZE = 256 << 20


class LocalBroker:
    """The broker on this machine, as the variables of `minibroker run` describe it."""

    def __init__(self) -> None:
        self.view = ContainerView.current()

    def address(self, scheme: str) -> tuple[str, int] | None:
        """Return the host and port of the "http" or "https" listener, if they are known."""
        url = urlsplit(os.environ.get("RABBITMQ_MANAGEMENT_URL", ""))
        if url.scheme == scheme and url.port and url.hostname and url.hostname in LOCAL_HOSTS:
            return url.hostname, url.port
        return None

    def find_file(self, path: str) -> str:
        """Return the local path for a path in RabbitMQ's container, or the path unchanged."""
        return self.view.local_path(path)

    def original_tool(self, has_port: bool) -> str | None:
        """Return the path of an installed `rabbitmqadmin` that would reach the intended broker."""
        return None

    def read(self, path: str) -> bytes:
        """Read a file, or standard input for "-". Raises `OSError` or `ValueError`."""
        if path == "-":
            return self.view.original_bytes(read_limited(sys.stdin.buffer, MAX_FILE_SIZE))
        with Path(self.find_file(path)).open("rb") as file:
            return self.view.original_bytes(read_limited(file, MAX_FILE_SIZE))


class Session(HttpApi):
    """The HTTP API and the global options of one call."""

    def __init__(self, settings: Mapping[str, str], local: LocalBroker) -> None:
        super().__init__()
        self.settings = settings
        self.local = local
        self.host = settings.get("hostname", "localhost")
        self.vhost = settings.get("vhost") or settings.get("declare_vhost", "/")
        self._timeout = number(settings, "request_timeout", DEFAULT_TIMEOUT)
        self._tls = self._tls_context() if "ssl" in settings else None
        self._use_login(settings.get("username", "guest"), settings.get("password", "guest"))
        self._use_address(self._open, *self._server(), settings.get("path_prefix", ""))

    def say(self, text: str) -> None:
        """Print a status message, unless `--quiet` is set."""
        if "quiet" not in self.settings:
            print(text)

    def _server(self) -> tuple[str, int]:
        view = self.local.view
        is_service = self.host.lower() in view.host_names
        if "port" not in self.settings and (is_service or self.host in LOCAL_HOSTS):
            found = self.local.address("https" if self._tls else "http")
            if found is not None:
                name = "localhost" if is_service else self.host  # certificates name the host
                return name if self._tls else found[0], found[1]
        port = number(self.settings, "port", DEFAULT_PORT)
        if port > 65535:
            raise UsageError(f"{port} is not a port number")
        try:
            return view.address(self.host, port)
        except ConnectionRefusedError as error:
            raise Unreachable(str(error)) from None

    def _open(self, host: str, port: int, timeout: float | None) -> HTTPConnection:
        if self._tls is None:
            return HTTPConnection(host, port, timeout=self._timeout)
        return HTTPSConnection(host, port, timeout=self._timeout, context=self._tls)

    def _tls_context(self) -> ssl.SSLContext:
        settings, context = self.settings, ssl.create_default_context()
        if "ssl_insecure" in settings or "ssl_disable_hostname_verification" in settings:
            context.check_hostname = False
        if "ssl_insecure" in settings:
            context.verify_mode = ssl.CERT_NONE
        names = [f"ssl_{each}_file" for each in ("ca_cert", "cert", "key")]
        ca, cert, key = (
            settings.get(each) and self.local.find_file(settings[each]) for each in names
        )
        try:
            if ca:
                context.load_verify_locations(ca)
            if cert:
                context.load_cert_chain(cert, key)
        except OSError as error:
            files = ", ".join(filter(None, (ca, cert, key)))
            raise UsageError(f"cannot load the TLS files ({files}): {error}") from None
        return context

    def _parse_response(self, names: tuple[str, ...], status: int, response_body: bytes) -> Any:
        path = self._prefix + api_path(names)
        if status == 401:
            raise RequestRejected(f"Access refused: {path}")
        if status == 404:
            raise NotFound(f"Not found: {path}")
        if 300 <= status < 400:
            raise RequestRejected(
                f"{self.address} redirects {path}; check --port and --path-prefix"
            )
        return super()._parse_response(names, status, response_body)
