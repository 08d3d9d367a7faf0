"""Bridges: messages of a queue on one broker are forwarded to an exchange on another, and only then
deleted. Store-and-forward between any two transports that confirm.
"""

from __future__ import annotations

from .health import Health
from .link import BridgeLink, LinkError, read_links
from .runner import Bridge

__all__ = ["Bridge", "BridgeLink", "Health", "LinkError", "read_links"]
