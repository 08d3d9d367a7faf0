"""PyInstaller hook for the test kit."""

from __future__ import annotations

from PyInstaller.utils.hooks import collect_submodules

hiddenimports = collect_submodules("minibroker.testing")
