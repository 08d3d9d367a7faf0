"""Manages the Django database connections of handlers.

A connection from Django's pool is returned after each job. Any other stays open until it breaks or
the worker stops. Unlike Django's requests, jobs ignore `CONN_MAX_AGE`: a connection may have
session state, such as an initializer's `SET ROLE`, on which later jobs rely.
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
_coroutines: list[None] = []
"""One item for each running coroutine handler. Unlike a counter, a list needs no lock."""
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


def return_pooled() -> None:
    """Return this thread's connections to Django's pools."""
    if "django.db" in sys.modules:
        _close(lambda settings: settings["OPTIONS"].get("pool"))


def close_all() -> None:
    """Close this thread's database connections."""
    _close(lambda _: True)


async def close_async_orm() -> None:
    """Close the connections of Django's async ORM, which all coroutines of the process share."""
    with suppress(RuntimeError):  # the interpreter is exiting
        await asyncio.wrap_future(_async_orm_thread().submit(close_all))


def before_coroutine() -> None:
    """Keep the connections of Django's async ORM until the matching `after_coroutine`."""
    _coroutines.append(None)


def after_coroutine() -> None:
    """Close the async ORM's broken connections, and return its pooled ones if it is idle.

    All coroutines share one thread and its connections. So only an error causes a check, and a
    connection is not returned while another coroutine may have a cursor on it.
    """
    _coroutines.pop()
    if "django.db" in sys.modules and _configured_db() and _check_is_queued.acquire(blocking=False):
        with suppress(RuntimeError):  # the interpreter is exiting
            _async_orm_thread().submit(_run_check)


def _async_orm_thread() -> Executor:
    executor: Executor = import_module("asgiref.sync").SyncToAsync.single_thread_executor
    return executor


def _run_check() -> None:
    _check_is_queued.release()
    _close_broken(only_after_errors=True)
    if not _coroutines:
        return_pooled()


def _configured_db() -> Any:
    db = sys.modules.get("django.db")
    is_imported = hasattr(db, "connections")  # another thread may be importing it
    return db if is_imported and sys.modules["django.conf"].settings.configured else None


def _connections() -> list[Any]:
    if (db := _configured_db()) is None:
        return []
    options = {"initialized_only": True} if sys.modules["django"].VERSION >= (4, 1) else {}
    return list(db.connections.all(**options))


def _close(is_selected: Callable[[dict[str, Any]], object]) -> None:
    """Close this thread's connections to the databases whose settings pass a test."""
    try:
        db = _configured_db()
        if db is None or not any(map(is_selected, db.connections.databases.values())):
            return  # listing the thread's connections takes several times as long
        for connection in _connections():
            is_in_test = connection.allow_thread_sharing or connection.in_atomic_block
            if is_selected(connection.settings_dict) and not is_in_test:
                connection.close()
    except Exception as error:  # noqa: BLE001 -- it must not affect a job or a stop
        logger.warning("cannot close a Django database connection: %s", str(error))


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
