"""Recognizes a worker's consumers, and the messages that it must publish in order to finish a job.

A full data directory admits those messages, because blocking them would stop the workers that free
the disk. Only the headers identify them: Celery's pool publishes from other processes than it
consumes in.
"""

from __future__ import annotations

from collections.abc import Mapping

from .worker_headers import EXCEPTION_TYPE, ORIGINAL_KEY

WORKER_TAG_PREFIX = "minibroker-worker-"
"""Marks a consumer that a busy `Worker` cancels only for a while. The test kit waits for it."""


def is_retry(headers: Mapping[str, object] | None) -> bool:
    """Return whether a message from `Worker` or Celery replaces a job that has failed."""
    if not headers:
        return False
    if "task" in headers and headers.get("retries"):
        return True
    return ORIGINAL_KEY in headers and EXCEPTION_TYPE in headers


def is_subtask(headers: Mapping[str, object] | None) -> bool:
    """Return whether a running Celery task has sent a message, such as the next step of a chain."""
    return bool(headers and "task" in headers and headers.get("parent_id"))
