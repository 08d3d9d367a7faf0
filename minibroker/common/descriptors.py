"""Helpers for the open file limit: detects when it is nearly reached, and explains its errors."""

from __future__ import annotations

import errno
import os
from contextlib import suppress

try:
    import resource
except ImportError:  # pragma: no cover -- not a POSIX system
    resource = None  # type: ignore[assignment]  # checked before use

RESERVED_DESCRIPTORS = 32
"""The number of descriptors reserved for storage and the application, up to an eighth
of the limit.
"""


class TooManyFiles(OSError):
    """The open file limit is nearly reached, and the remaining descriptors are reserved."""

    def __init__(self) -> None:
        super().__init__(errno.EMFILE, os.strerror(errno.EMFILE))


def max_open_files() -> int | None:
    """Return the limit on open files and sockets, or `None` if there is no limit."""
    if resource is None:  # pragma: no cover -- not a POSIX system
        return None
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return None if limit == resource.RLIM_INFINITY else limit


def raise_open_file_limit() -> None:
    """Raise the soft limit on open files as far as the hard limit allows, up to 10,240.

    That is the most that macOS accepts. Its default of 256 is too low for a server.
    """
    if resource is not None:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = 10_240 if hard == resource.RLIM_INFINITY else min(hard, 10_240)
        if soft != resource.RLIM_INFINITY and soft < wanted:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def ensure_spare_descriptors(descriptor: int) -> None:
    """Check that a new descriptor would not be one of the reserved ones.

    `descriptor` can be any open descriptor. It is duplicated to find the next free number.

    Raises:
        TooManyFiles: Only reserved descriptors are left.
        OSError: No descriptor is left at all.
    """
    limit = max_open_files()
    if limit is None:
        return
    following = os.dup(descriptor)
    os.close(following)
    if following >= limit - min(RESERVED_DESCRIPTORS, limit // 8):
        raise TooManyFiles


def explain_error(error: Exception) -> str:
    """Return an error's message, with advice on raising the open file limit if that
    is the cause.
    """
    number = error.errno if isinstance(error, OSError) else None
    if number == errno.ENFILE:
        return f"{error}: the system-wide limit is reached; raise `sysctl fs.file-max`"
    if number != errno.EMFILE:
        return str(error)
    return f"{error}: the limit is {max_open_files()} (RLIMIT_NOFILE); raise it with `ulimit -n`"
