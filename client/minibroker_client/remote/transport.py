"""The class of the `transport` object that a driver module provides."""

from __future__ import annotations

from ..backends.transport import RemoteTransport

__all__ = ["RemoteTransport"]
