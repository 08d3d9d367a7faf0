"""Closes Django's broken database connections, so that handlers recover from a database restart.

All of the handlers' connections are closed when the worker stops. Unlike Django's requests, jobs
ignore `CONN_MAX_AGE`: a connection may have session state, such as an initializer's `SET ROLE`, on
which later jobs rely.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from importlib import import_module
from typing import Any

from ..common import logger

CHECK_INTERVAL = 1.0
"""Seconds between a thread's checks of connections without errors. Each costs a round trip."""

_check_is_queued = threading.Lock()
_thread = threading.local()


def call_handler(function: Callable[..., Any], *args: Any) -> Any:
    """Close the thread's broken database connections, and call a function."""
    if "django.db" in sys.modules:
        now = time.monotonic()
        if is_due := now >= getattr(_thread, "next_check", now):
            _thread.next_check = now + CHECK_INTERVAL
        _close_broken(only_after_errors=not is_due)
    return function(*args)


def is_in_use() -> bool:
    """Return whether handlers may have database connections."""
    return _configured_db() is not None


def close_all() -> None:
    """Close this thread's database connections."""
    try:
        for connection in _connections():
            if not (connection.allow_thread_sharing or connection.in_atomic_block):  # a test's own
                connection.close()
    except Exception as error:  # noqa: BLE001 -- the worker must still stop
        logger.warning("cannot close a Django database connection: %s", str(error))


async def close_async_orm() -> None:
    """Close the connections of Django's async ORM, which all coroutines of the process share."""
    with suppress(RuntimeError):  # the interpreter is exiting
        await asyncio.wrap_future(_async_orm_thread().submit(close_all))


def check_async_orm() -> None:
    """Close the broken connections of Django's async ORM, before the next coroutine's queries.

    All coroutines share one thread and its connections, so only an error causes a check.
    """
    if "django.db" in sys.modules and _configured_db() and _check_is_queued.acquire(blocking=False):
        with suppress(RuntimeError):  # the interpreter is exiting
            _async_orm_thread().submit(_run_check)


def _async_orm_thread() -> Executor:
    executor: Executor = import_module("asgiref.sync").SyncToAsync.single_thread_executor
    return executor


def _run_check() -> None:
    _check_is_queued.release()
    _close_broken(only_after_errors=True)


def _configured_db() -> Any:
    db = sys.modules.get("django.db")
    is_imported = hasattr(db, "connections")  # another thread may be importing it
    return db if is_imported and sys.modules["django.conf"].settings.configured else None


def _connections() -> list[Any]:
    if (db := _configured_db()) is None:
        return []
    options = {"initialized_only": True} if sys.modules["django"].VERSION >= (4, 1) else {}
    return list(db.connections.all(**options))


def _close_broken(only_after_errors: bool) -> None:
    try:
        for connection in _connections():
            # Without autocommit, the check would begin a transaction.
            is_due = connection.errors_occurred or (connection.autocommit and not only_after_errors)
            if is_due and not connection.in_atomic_block:  # a `TestCase` may have shared it
                connection.errors_occurred = False
                if connection.connection is not None and not _is_usable(connection):
                    connection.close()
    except Exception as error:  # noqa: BLE001 -- it must not change the outcome of a job
        logger.warning("cannot close a broken Django database connection: %s", str(error))


def _is_usable(connection: Any) -> bool:
    try:
        connection.create_cursor().close()  # SQLite's `is_usable` checks nothing
        return bool(connection.is_usable())
    except NotImplementedError:
        return True
    except connection.Database.Error:
        return False
