"""A cache of third-party sources and packages, shared by pytest-xdist workers and by test runs."""

import hashlib
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "minibroker-interop"


def cached_directory(name: str, inputs: object, populate: Callable[[Path], object]) -> Path:
    """Return the cache directory for `name` and `inputs`, calling `populate` on it if it is new."""
    fcntl = pytest.importorskip("fcntl", reason="Windows has no flock")
    key = hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]
    directory = CACHE / f"{name}-{key}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with Path(f"{directory}.lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "done").exists():
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            populate(directory)
            (directory / "done").touch()
    return directory
