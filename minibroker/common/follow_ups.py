"""Recognizes the messages that a worker must publish in order to finish a job.

A full data directory admits them, because blocking them would stop the workers that free the disk.
Only the headers identify them: Celery's pool publishes from other processes than it consumes in.
"""

from __future__ import annotations

from collections.abc import Mapping


def is_retry(headers: Mapping[str, object] | None) -> bool:
    """Return whether a message from `Worker` or Celery replaces a job that has failed."""
    if not headers:
        return False
    if "task" in headers and headers.get("retries"):
        return True
    return "x-original-routing-key" in headers and "x-exception-type" in headers


def is_subtask(headers: Mapping[str, object] | None) -> bool:
    """Return whether a running Celery task has sent a message, such as the next step of a chain."""
    return bool(headers and "task" in headers and headers.get("parent_id"))
