"""The limit on open files: what an error means, and whether it is near.

For those who open files and sockets, and have to say what can be done.
"""

from __future__ import annotations

import errno
import os

try:
    import resource
except ImportError:  # pragma: no cover -- not a POSIX system
    resource = None  # type: ignore[assignment]  # asked for below

KEPT = 32
"""Descriptors that are left to the log and the application, or an eighth of a low limit."""


class TooManyFiles(OSError):
    """The limit is near, and the last descriptors are for something else."""

    def __init__(self) -> None:
        super().__init__(errno.EMFILE, os.strerror(errno.EMFILE))


def max_open_files() -> int | None:
    """How many files and sockets may be open; None for any number."""
    if resource is None:  # pragma: no cover -- not a POSIX system
        return None
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return None if limit == resource.RLIM_INFINITY else limit


def ensure_some_are_left(descriptor: int) -> None:
    """Raise TooManyFiles, or OSError, if a new one would be one of the last.

    `descriptor` is any that is open: a copy of it shows which number comes next.
    """
    limit = max_open_files()
    if limit is None:
        return
    following = os.dup(descriptor)
    os.close(following)
    if following >= limit - min(KEPT, limit // 8):
        raise TooManyFiles


def explained(error: Exception) -> str:
    """An error in words; where a limit on open files is behind it, with how to raise that."""
    number = error.errno if isinstance(error, OSError) else None
    if number == errno.ENFILE:
        return f"{error}: the whole system has so many; raise `sysctl fs.file-max`"
    if number != errno.EMFILE:
        return str(error)
    return f"{error}: the limit is {max_open_files()} (RLIMIT_NOFILE); raise it with `ulimit -n`"
