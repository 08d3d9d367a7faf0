"""The memory that this process uses and may use, according to the operating system."""

from __future__ import annotations

import os
import re
import struct
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from .green import patches_threads

RAM = "RAM"
CGROUP = "cgroup limit"
ADDRESS_SPACE = "address-space limit"
CGROUP_FILES = {
    "cgroup2": ("memory.max", "memory.high"),
    "cgroup": ("memory.limit_in_bytes",),
}
"""The files that limit a control group's memory, by the type of file system."""
M_ARENA_MAX = -8
"""The `mallopt` parameter for the number of malloc arenas, from glibc's `malloc.h`."""


class Available(NamedTuple):
    """The memory that a process may use."""

    size: int
    """The size in bytes."""
    source: str
    """The bound that applies: `RAM`, `CGROUP` or `ADDRESS_SPACE`."""


def available_memory(root: Path = Path("/")) -> Available | None:
    """Return the lowest bound on this process's memory, or None if no bound is known.

    `root` is the directory that contains `proc` and the control group file systems.
    """
    bounds = [
        Available(machine_memory(), RAM),
        Available(_address_space_limit(), ADDRESS_SPACE),
        *(Available(size, CGROUP) for size in _cgroup_limits(root)),
    ]
    return min((each for each in bounds if each.size > 0), default=None)


def machine_memory() -> int:
    """Return the machine's physical memory in bytes, or 0 if it is unknown."""
    if sys.platform == "win32":  # pragma: no cover -- Windows only
        status = _buffer(struct.pack("=I60x", 64))  # MEMORYSTATUSEX
        ok = _library().GlobalMemoryStatusEx(status)
        return int(struct.unpack_from("=8xQ", status)[0]) if ok else 0  # ullTotalPhys
    try:
        return max(os.sysconf("SC_PHYS_PAGES"), 0) * os.sysconf("SC_PAGE_SIZE")
    except ValueError, OSError:
        return 0


def _address_space_limit() -> int:
    if sys.platform != "linux":  # pragma: no cover -- macOS does not enforce the limit
        return 0
    import resource  # noqa: PLC0415 -- Windows has no such module

    return max(resource.getrlimit(resource.RLIMIT_AS)[0], 0)


def _cgroup_limits(root: Path) -> Iterator[int]:
    """Yield the memory limits of this process's control group and of its visible ancestors."""
    groups: dict[str, PurePosixPath] = {}
    for controllers, path in re.findall(
        r"(?m)^\d+:([^:\n]*):(.*)", _read(root, "proc/self/cgroup")
    ):
        if not controllers or "memory" in controllers.split(","):
            groups["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    for kind, top, mount_point in _cgroup_mounts(root):
        if kind not in groups:
            continue
        # A container often has only its own group mounted, under another path.
        group = groups[kind]
        inside = group.relative_to(top) if group.is_relative_to(top) else PurePosixPath()
        for directory in (inside, *inside.parents):
            for name in CGROUP_FILES[kind]:
                with suppress(ValueError):  # "max", or no such file
                    yield int(_read(root, f"{mount_point}/{directory}/{name}"))


def _cgroup_mounts(root: Path) -> Iterator[tuple[str, str, str]]:
    """Yield the type, topmost group and mount point of each control group file system."""
    for line in _read(root, "proc/self/mountinfo").splitlines():
        mount, _, filesystem = line.partition(" - ")
        fields, kind = mount.split(" "), filesystem.partition(" ")[0]
        if kind in CGROUP_FILES and len(fields) > 4:
            yield kind, _unescape(fields[3]), _unescape(fields[4])


def _unescape(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), path)


def _read(root: Path, path: str) -> str:
    try:
        return os.fsdecode((root / path.lstrip("/")).read_bytes())
    except OSError:
        return ""


class MemoryMeter:
    """Measures this process's memory use. Close it after use.

    On Linux it keeps a file open, so that it still works when the process runs out of file
    descriptors.

    Args:
        address_space: Measure the address space instead of the resident memory. Linux only.
    """

    def __init__(self, address_space: bool = False) -> None:
        self._field = 0 if address_space else 1
        self._statm: int | None = None
        with suppress(OSError):
            self._statm = os.open("/proc/self/statm", os.O_RDONLY)

    def read(self) -> int:
        """Return the memory in use, in bytes, or 0 if the system does not report it."""
        if sys.platform == "win32":  # pragma: no cover -- Windows only
            import ctypes  # noqa: PLC0415 -- see `_library`

            layout = struct.Struct("II8N")  # PROCESS_MEMORY_COUNTERS
            counters, this_process = _buffer(bytes(layout.size)), ctypes.c_void_p(-1)
            ok = _library().K32GetProcessMemoryInfo(this_process, counters, layout.size)
            return int(layout.unpack_from(counters)[8]) if ok else 0  # PagefileUsage
        if sys.platform == "darwin":  # pragma: no cover -- macOS only
            layout = struct.Struct("16x10Q")  # rusage_info_v0
            usage = _buffer(bytes(layout.size))
            failed = _library().proc_pid_rusage(os.getpid(), 0, usage)
            return 0 if failed else int(layout.unpack_from(usage)[7])  # ri_phys_footprint
        if self._statm is None:
            return 0
        return int(os.pread(self._statm, 256, 0).split()[self._field]) * os.sysconf("SC_PAGE_SIZE")

    def close(self) -> None:
        """Close the file that the meter reads, if any."""
        if self._statm is not None:
            os.close(self._statm)
            self._statm = None


def release_free_memory() -> None:
    """Return the C allocator's free pages to the operating system. Does nothing without glibc."""
    _glibc_function("malloc_trim")(0)


def use_one_malloc_arena() -> None:
    """Stop glibc from reserving 64 MiB of address space for each new thread."""
    _glibc_function("mallopt")(M_ARENA_MAX, 1)


def wait_for_cpu_time(seconds: float) -> None:
    """Block until this process has used `seconds` (below 1) more CPU time, if Linux can report it.

    A process that does not run cannot allocate memory. The wait cannot be interrupted.
    """
    # The layout of `timespec` varies on other 32-bit systems.
    has_known_layout = sys.maxsize > 1 << 32 or _glibc_function("gnu_get_libc_version")()
    if sys.platform == "linux" and has_known_layout and not patches_threads():
        duration = struct.pack("ll", 0, round(seconds * 1e9))
        _glibc_function("clock_nanosleep")(time.CLOCK_PROCESS_CPUTIME_ID, 0, duration, None)


def _glibc_function(name: str) -> Callable[..., object]:
    if sys.platform == "linux":
        with suppress(ImportError, OSError, AttributeError):
            function: Callable[..., object] = getattr(_library(), name)
            return function
    return lambda *_: None


@cache
def _library() -> Any:
    """Return the C library, or kernel32 on Windows."""
    import ctypes  # noqa: PLC0415 -- takes milliseconds, which would delay the start

    return ctypes.CDLL("kernel32" if sys.platform == "win32" else None)


def _buffer(content: bytes) -> Any:  # pragma: no cover -- macOS and Windows only
    import ctypes  # noqa: PLC0415 -- see `_library`

    return ctypes.create_string_buffer(content, len(content))
