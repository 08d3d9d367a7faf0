"""Identifies the current boot of the system, within which its monotonic clock is valid."""

from __future__ import annotations

import sys
from functools import cache
from pathlib import Path


@cache
def boot_id() -> str | None:
    """Return a random ID that changes at each boot, or `None` if the system has none."""
    try:
        if sys.platform == "darwin":
            return _read_sysctl(b"kern.bootsessionuuid")
        if sys.platform == "linux":
            return Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip() or None
    except (OSError, ImportError):
        pass
    return None


def _read_sysctl(name: bytes) -> str | None:
    import ctypes  # noqa: PLC0415 -- slow to import

    value = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(value))
    failed = ctypes.CDLL(None).sysctlbyname(
        name, value, ctypes.byref(size), None, ctypes.c_size_t()
    )
    return None if failed else value.value.decode("ascii") or None
