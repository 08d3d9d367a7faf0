"""Process statistics from the operating system. These calls are slow: do not hold the lock."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from ..common.process_memory import MemoryMeter

try:
    import resource
except ImportError:  # pragma: no cover -- not a POSIX system
    resource = None  # type: ignore[assignment]  # checked for None below


def memory_used() -> int:
    """Return the process's resident memory in bytes, or its peak where only that is available."""
    with closing(MemoryMeter()) as meter:
        used = meter.read()
    if used or resource is None:
        return used
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def open_files() -> int:
    """Return the number of open files and sockets, or 0 if it is unknown."""
    try:
        return len(list(Path("/proc/self/fd").iterdir()))
    except OSError:
        return 0
