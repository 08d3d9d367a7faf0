"""Unique ID generation."""

from __future__ import annotations

from uuid import uuid4

__all__ = ["uuid"]


def uuid() -> str:
    """Return a new random UUID as a 36-character string."""
    return str(uuid4())
