"""What the operating system says about this process. Asking takes time: not under the lock."""

from __future__ import annotations

import os
from pathlib import Path

try:
    import resource
except ImportError:  # pragma: no cover -- not a POSIX system
    resource = None  # type: ignore[assignment]  # asked for below


def memory_used() -> int:
    """Bytes of memory that the process has; where only that is known, the most that it ever had."""
    try:
        pages = Path("/proc/self/statm").read_text(encoding="ascii").split()[1]
    except OSError:
        if resource is None:  # pragma: no cover -- not a POSIX system
            return 0
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return int(pages) * os.sysconf("SC_PAGE_SIZE")


def machine_memory() -> int:
    """Bytes of memory of the machine; 0 where that is not known."""
    try:
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except (AttributeError, ValueError, OSError):  # not a POSIX system
        return 0


def open_files() -> int:
    """How many files and sockets are open; 0 where that is not known."""
    try:
        return len(list(Path("/proc/self/fd").iterdir()))
    except OSError:
        return 0
