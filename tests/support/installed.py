"""Lookup of the programs and libraries that tests require.

A missing one skips the test, or fails it if MINIBROKER_REQUIRE_SERVERS=1 is set.
"""

from __future__ import annotations

import importlib
import os
import shutil
import sys
from pathlib import Path
from typing import Any, NoReturn

import pytest

from .platforms import WINE

EXTERNAL = Path(__file__).parents[2] / ".venv" / "external"
"""The directory that .ci/external-servers installs into."""


def missing(requirement: str) -> NoReturn:
    """Skip the test or test module, or fail it if MINIBROKER_REQUIRE_SERVERS=1 is set."""
    if os.environ.get("MINIBROKER_REQUIRE_SERVERS") == "1":
        pytest.fail(f"{requirement} is missing", pytrace=False)
    pytest.skip(f"{requirement} is missing", allow_module_level=True)


def require_module(name: str) -> Any:
    """Import and return a module."""
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        missing(f"the module {error.name}")


def require_command(name: str) -> str:
    """Return the path of a command on PATH, in the virtual environment or in /usr/sbin."""
    directories = [os.environ.get("PATH", ""), str(Path(sys.executable).parent), "/usr/sbin"]
    return shutil.which(name, path=os.pathsep.join(directories)) or missing(f"the command {name}")


def require_external(environment: str, pattern: str) -> Path:
    """Return the file that matches a glob pattern in an environment from .ci/external-servers."""
    if WINE:
        pytest.skip("the programs in .venv/external are built for Linux")
    directory = EXTERNAL / environment
    return next(directory.glob(pattern), None) or not_installed(
        directory, f".venv/external/{environment} (installed by .ci/external-servers)"
    )


def not_installed(directory: Path, requirement: str) -> NoReturn:
    """Call `missing`, or skip the test if .ci/external-servers marked the program as optional."""
    marker = directory / "without"
    if marker.exists():
        pytest.skip(marker.read_text(encoding="utf-8"))
    missing(requirement)
