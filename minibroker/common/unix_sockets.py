"""Portable access to Unix sockets, which Python does not support on Windows."""

from __future__ import annotations

import errno
import socket

AF_UNIX: int | None = getattr(socket, "AF_UNIX", None)
"""The Unix socket address family, or `None` if it is not supported."""


def require_unix_sockets() -> int:
    """Return the Unix socket address family. Raises `OSError` if the platform has none."""
    if AF_UNIX is None:
        raise OSError(errno.EAFNOSUPPORT, "Python does not support Unix sockets on this system")
    return AF_UNIX


def unix_socket() -> socket.socket:
    """Create a Unix stream socket. Raises `OSError` if the platform does not support them."""
    return socket.socket(require_unix_sockets(), socket.SOCK_STREAM)
