"""Keeps the settings of the client that starts a broker process out of that process.

The broker serves all clients, so its behaviour must not depend on which of them came first.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

if sys.platform != "win32":
    import resource

KEPT_VARIABLES = frozenset({
    "PYTHONDONTWRITEBYTECODE", "PYTHONHOME", "PYTHONPLATLIBDIR", "PYTHONPYCACHEPREFIX",
    "PYTHONUTF8",
})  # fmt: skip
"""The `PYTHON*` variables that describe the installation or the encoding of file names."""
DEPENDENCIES = frozenset({"anyio", "lz4", "msgpack", "regex", "sortedcontainers", "starlette"})
"""The packages that identify a library directory even if its metadata was removed."""
FATAL_LIMITS = "RLIMIT_AS", "RLIMIT_CPU", "RLIMIT_DATA", "RLIMIT_FSIZE"
"""The resource limits that a long-running broker may reach, and that are normally not set."""


def broker_environment() -> dict[str, str]:
    """Return this process's environment without the variables that configure Python."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("PYTHON") or name in KEPT_VARIABLES
    }


def library_path() -> list[str]:
    """Return the entries of `sys.path` that contain installed packages.

    An application's own directory is omitted, because its modules could shadow a dependency.
    """
    entries: list[Path] = []
    for each in sys.path:
        with suppress(OSError, TypeError):  # the entry, or the current directory, does not exist
            if _has_libraries(path := Path(each).absolute()):
                entries.append(path)
    return [str(each) for each in entries]


def _has_libraries(path: Path) -> bool:
    if not path.is_dir():
        return any(each.is_file() for each in (path, *path.parents))  # a ZIP archive
    return any(each.suffix == ".dist-info" or each.name in DEPENDENCIES for each in path.iterdir())


def reset_inherited_state() -> None:
    """Reset the signal settings, umask and soft resource limits. Call it before threads start."""
    if sys.platform != "win32":
        # Python ignores these two itself, so that the failing call raises an exception.
        for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:
            if signal.getsignal(number) == signal.SIG_IGN:
                signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        os.umask(0o022)
        for name in (*FATAL_LIMITS, "RLIMIT_NPROC"):
            with suppress(AttributeError, OSError, ValueError):  # depends on the system
                hard = resource.getrlimit(limit := getattr(resource, name))[1]
                resource.setrlimit(limit, (hard, hard))


def remaining_limits() -> dict[str, int]:
    """Return the `FATAL_LIMITS` that are in effect, by name."""
    limits: dict[str, int] = {}
    if sys.platform != "win32":
        for name in FATAL_LIMITS:
            with suppress(AttributeError):
                soft = resource.getrlimit(getattr(resource, name))[0]
                if soft != resource.RLIM_INFINITY:
                    limits[name] = soft
    return limits
