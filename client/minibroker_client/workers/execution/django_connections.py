"""Treats a job as Django treats a request: it closes broken and expired database connections."""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from ..common import logger
from ..failures import error_chain


def call_handler(function: Callable[..., Any], *args: Any) -> Any:
    """Call a function, and check the thread's database connections before and after it."""
    _close_old_connections()
    try:
        return function(*args)
    finally:
        _close_old_connections()


async def recover_async_orm(error: BaseException) -> None:
    """Close the connections of Django's async ORM, if a coroutine has failed because of them.

    All coroutines share these connections, so closing them after each job would break other jobs.
    """
    if (db := _configured_db()) is not None:
        lost = db.OperationalError, db.InterfaceError
        if any(isinstance(each, lost) for each in error_chain(error)):
            await import_module("asgiref.sync").sync_to_async(_close_old_connections)()


def _configured_db() -> Any:
    db = sys.modules.get("django.db")
    is_imported = hasattr(db, "connections")  # another thread may be importing it
    return db if is_imported and sys.modules["django.conf"].settings.configured else None


def _close_old_connections() -> None:
    if "django.db" not in sys.modules or (db := _configured_db()) is None:
        return
    try:
        for connection in db.connections.all(initialized_only=True):
            if not connection.in_atomic_block:  # a `TestCase` may have shared its connection
                connection.close_if_unusable_or_obsolete()
    except Exception as error:  # noqa: BLE001 -- it must not change the outcome of a job
        logger.warning("cannot close an old Django database connection: %s", str(error))
