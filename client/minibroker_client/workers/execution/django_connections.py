"""Treats a job as Django treats a request: it closes broken and expired database connections."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any

from ..common import logger

_check_is_queued = threading.Lock()


def call_handler(function: Callable[..., Any], *args: Any) -> Any:
    """Call a function, and check the thread's database connections before and after it."""
    if "django.db" not in sys.modules:
        return function(*args)
    _close_old_connections()
    try:
        return function(*args)
    finally:
        _close_old_connections()


def check_async_orm() -> None:
    """Close the broken connections of Django's async ORM, before the next coroutine's queries.

    All coroutines share one thread and its connections, so closing them all would break other jobs.
    """
    if "django.db" in sys.modules and _configured_db() and _check_is_queued.acquire(blocking=False):
        with suppress(RuntimeError):  # the interpreter is exiting
            import_module("asgiref.sync").SyncToAsync.single_thread_executor.submit(_close_broken)


def _close_broken() -> None:
    _check_is_queued.release()
    _close_old_connections(only_after_errors=True)


def _configured_db() -> Any:
    db = sys.modules.get("django.db")
    is_imported = hasattr(db, "connections")  # another thread may be importing it
    return db if is_imported and sys.modules["django.conf"].settings.configured else None


def _close_old_connections(only_after_errors: bool = False) -> None:
    if (db := _configured_db()) is None:
        return
    options = {"initialized_only": True} if sys.modules["django"].VERSION >= (4, 1) else {}
    try:
        for connection in db.connections.all(**options):
            is_due = connection.errors_occurred or not only_after_errors
            if is_due and not connection.in_atomic_block:  # a `TestCase` may have shared it
                connection.close_if_unusable_or_obsolete()
    except Exception as error:  # noqa: BLE001 -- it must not change the outcome of a job
        logger.warning("cannot close an old Django database connection: %s", str(error))
