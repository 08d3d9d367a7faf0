"""Opening a socket to an address, with optional TLS."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from minibroker.common.directory_options import DirectoryOptions
from minibroker.common.file_urls import file_url
from minibroker.common.lazy_imports import LazyModule
from minibroker.common.signals import reraise_interrupt, suppress_errors
from minibroker.common.unix_sockets import unix_socket
from minibroker.common.urls import masked_login, write_url
from minibroker.common.userfiles import check_readable

from ..transport.base import Address
from ..transport.directories import directory_of, operational_errors

if TYPE_CHECKING:
    from minibroker.shared import connecting
else:
    connecting = LazyModule("minibroker.shared.connecting")

TLS_OPTIONS = frozenset({
    "ca_certs", "cert_reqs", "certfile", "check_hostname", "context", "keyfile", "password",
    "server_hostname",
})  # fmt: skip


def masked_url(address: Address) -> str:
    """Return the URL of an address with its password or token masked."""
    if address.is_shared_directory:
        return f"{file_url(address.hostname or '')}?{address.query}"
    return write_url(
        address.transport, address.hostname or "localhost", address.port, address.virtual_host,
        *masked_login(address.transport, address.userid, address.password),
    )  # fmt: skip


def dial(address: Address, default_port: int, tls: bool) -> socket.socket:
    """Open a socket to an address. A host name that starts with a slash is a Unix socket path.

    Raises:
        OSError: Connecting failed. The error keeps its type, such as `ssl.SSLError`, and its
            message includes the URL.
        ValueError: A TLS option is unknown.
    """
    if address.is_shared_directory:
        return dial_directory(address)
    context = tls_context(address.ssl) if tls or address.ssl else None
    where = masked_url(address)
    try:
        sock = _connect(address, default_port)
    except OSError as error:
        reraise_interrupt()
        raise with_context(error, f"cannot connect to {where}") from error
    if context is None:
        return sock
    try:
        return context.wrap_socket(sock, server_hostname=server_name(address))
    except OSError as error:
        sock.close()
        reraise_interrupt()
        raise with_context(error, f"TLS handshake with {where} failed") from error


def dial_directory(address: Address) -> socket.socket:
    """Open a socket to the broker of a shared data directory, which is started if necessary.

    Raises:
        OperationalError: The directory cannot be opened. The message gives the cause.
        TimeoutError: The broker did not answer within the connect timeout.
        ValueError: An option is invalid.
    """
    options = DirectoryOptions.for_application(address.options)
    with operational_errors():
        directory = directory_of(address)
        sock = connecting.connect_with(
            directory, "broker", options, address.connect_timeout, address.start_timeout
        )
    set_socket_options(sock)
    return sock


def _connect(address: Address, default_port: int) -> socket.socket:
    host = address.hostname or "localhost"
    if host.startswith("/"):
        sock = unix_socket()
        sock.settimeout(address.connect_timeout)
        try:
            sock.connect(host)
        except OSError:
            sock.close()
            raise
        return sock
    sock = socket.create_connection((host, address.port or default_port), address.connect_timeout)
    set_socket_options(sock)
    return sock


def set_socket_options(sock: socket.socket) -> None:
    """Set the options of a connected socket, for the blocking and the asyncio client.

    Without heartbeats, only TCP keepalive detects that the broker's machine has vanished.
    """
    if sock.family in {socket.AF_INET, socket.AF_INET6}:
        with suppress_errors(
            OSError
        ):  # macOS rejects them after a reset, which the next read reports
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def with_context(error: OSError, text: str) -> OSError:
    """Return a copy of `error` whose message is prefixed with `text`."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return ssl.SSLCertVerificationError(error.errno, f"{text}: {error.verify_message}")
    if isinstance(error, ssl.SSLError):
        return ssl.SSLError(error.errno, f"{text}: {error.strerror or error}")
    if isinstance(error, TimeoutError):
        return TimeoutError(f"{text}: timed out")
    if error.errno is None:
        return OSError(f"{text}: {error}")
    return type(error)(error.errno, f"{text}: {error.strerror}")


def tls_context(options: bool | Mapping[str, Any]) -> ssl.SSLContext:
    """Create a client-side TLS context.

    The options are `ca_certs` (a CA file; by default the system's CAs), `certfile`, `keyfile` and
    `password` (a client certificate), `cert_reqs` (`ssl.CERT_NONE` accepts any server),
    `check_hostname`, `server_hostname`, and `context` (used unchanged).

    Raises:
        ValueError: An option is unknown.
        OSError: A certificate or key file cannot be read.
    """
    given = dict(options) if not isinstance(options, bool) else {}
    unknown = sorted(set(given) - TLS_OPTIONS)
    if unknown:
        raise ValueError(
            f"unknown TLS option {unknown[0]!r} (valid options: {sorted(TLS_OPTIONS)})"
        )
    if given.get("context") is not None:
        context: ssl.SSLContext = given["context"]
        return context
    given.update(tls_files(given))
    context = _default_context(given.get("ca_certs"))
    required = given.get("cert_reqs", ssl.CERT_REQUIRED)
    context.check_hostname = given.get("check_hostname", required == ssl.CERT_REQUIRED)
    context.verify_mode = required
    if given.get("certfile"):
        certificate, key = given["certfile"], given.get("keyfile")
        try:
            context.load_cert_chain(certificate, key, given.get("password"))
        except ssl.SSLError as error:
            key = f" and keyfile {key!r}" if key else ""
            text = (
                f"TLS option certfile {certificate!r}{key}: cannot load the certificate and its key"
            )
            raise ssl.SSLError(error.errno, f"{text}: {error.strerror or error}") from None
    return context


def tls_files(options: Mapping[str, Any]) -> dict[str, str]:
    """Return the file paths in the TLS options. Raises `OSError` if a file is unreadable."""
    return {
        name: check_readable(options[name], f"TLS option {name}:")
        for name in ("ca_certs", "certfile", "keyfile")
        if options.get(name)
    }


def _default_context(file: str | None) -> ssl.SSLContext:
    try:
        return ssl.create_default_context(cafile=file)
    except ssl.SSLError as error:
        text = f"TLS option ca_certs {file!r}: no PEM certificates found"
        raise ssl.SSLError(error.errno, f"{text}: {error.strerror or error}") from None


def server_name(address: Address) -> str:
    """Return the host name to verify the server's certificate against."""
    options = address.ssl if not isinstance(address.ssl, bool) else {}
    name: str = options.get("server_hostname") or address.hostname or "localhost"
    return "localhost" if name.startswith("/") else name
