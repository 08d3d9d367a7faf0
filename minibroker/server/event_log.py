"""What happens to connections, as lines of the server's log."""

from __future__ import annotations

import logging

__all__ = ["log_event"]

logger = logging.getLogger("minibroker.server")
_WARNINGS = {"login refused", "closing", "channel closed", "blocked", "dropped"}


def log_event(peer: str, event: str, fields: dict[str, object]) -> None:
    """Write down what happened to the connection of `peer`."""
    level = logging.WARNING if event in _WARNINGS else logging.INFO
    if logger.isEnabledFor(level):
        known = {name: value for name, value in fields.items() if value != ""}
        said = " ".join(f"{name}={value!r}" for name, value in known.items())
        extra = {"fields": {"event": event, "peer": peer, **known}}
        logger.log(level, "%s %s %s", peer, event, said, extra=extra)
