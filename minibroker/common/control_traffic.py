"""Recognizes Celery's control traffic, which is broadcast whether or not it has a consumer."""

from __future__ import annotations

from functools import lru_cache


@lru_cache(256)
def is_control_exchange(name: str) -> bool:
    """Return whether an exchange carries Celery's events, remote control commands or replies."""
    return name == "celeryev" or name.endswith(".pidbox")


def is_control_queue(name: str) -> bool:
    """Return whether a queue receives Celery's events, remote control commands or replies."""
    return name.startswith("celeryev.") or name.endswith(".pidbox")
