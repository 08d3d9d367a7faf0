"""Bridges: store-and-forward from a queue on one broker to an exchange on another.

A message is removed from the source only after the target has confirmed it. The target can be any
transport that supports publisher confirms.
"""

from __future__ import annotations

from .health import Health
from .link import BridgeLink, LinkError, read_links
from .runner import Bridge

__all__ = ["Bridge", "BridgeLink", "Health", "LinkError", "read_links"]
