"""PyInstaller hooks that list the dynamically imported modules of the client and the broker.

PyInstaller finds this package through the `pyinstaller40` entry point. Each `hook-NAME.py` applies
when a program imports the package `NAME`.
"""

from __future__ import annotations

from pathlib import Path

__all__ = ["hook_directories"]


def hook_directories() -> list[str]:
    """Return the directories that contain the hooks."""
    return [str(Path(__file__).parent)]
