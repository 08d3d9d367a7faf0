"""Writes connection events to the server log."""

from __future__ import annotations

import logging

logger = logging.getLogger("minibroker.server")
_WARNINGS = {
    "login refused", "closing", "channel closed", "frame refused", "blocked", "dropped",
    "headers omitted",
}  # fmt: skip


def log_event(peer: str, event: str, fields: dict[str, object]) -> None:
    """Log a connection event for the client `peer`, with its non-empty fields."""
    level = logging.WARNING if event in _WARNINGS else logging.INFO
    if logger.isEnabledFor(level):
        known = {name: value for name, value in fields.items() if value != ""}
        details = " ".join(f"{name}={value!r}" for name, value in known.items())
        extra = {"fields": {"event": event, "peer": peer, **known}}
        logger.log(level, "%s %s %s", peer, event, details, extra=extra)
