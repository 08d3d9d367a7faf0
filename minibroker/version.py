"""The package version, which the server announces and the command line prints."""

from __future__ import annotations

__version__ = "0.7.0"
