"""Process statistics from the operating system. These calls are slow: do not hold the lock."""

from __future__ import annotations

import os
from pathlib import Path

try:
    import resource
except ImportError:  # pragma: no cover -- not a POSIX system
    resource = None  # type: ignore[assignment]  # checked for None below


def memory_used() -> int:
    """Return the process's resident memory in bytes, or its peak where only that is available."""
    try:
        pages = Path("/proc/self/statm").read_text(encoding="ascii").split()[1]
    except OSError:
        if resource is None:  # pragma: no cover -- not a POSIX system
            return 0
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return int(pages) * os.sysconf("SC_PAGE_SIZE")


def machine_memory() -> int:
    """Return the machine's physical memory in bytes, or 0 if it is unknown."""
    try:
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except (AttributeError, ValueError, OSError):  # not a POSIX system
        return 0


def open_files() -> int:
    """Return the number of open files and sockets, or 0 if it is unknown."""
    try:
        return len(list(Path("/proc/self/fd").iterdir()))
    except OSError:
        return 0
