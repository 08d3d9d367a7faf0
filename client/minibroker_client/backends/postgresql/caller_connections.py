"""Runs a statement on a connection or session of the application.

Nothing here commits, rolls back, retries or prepares a statement, or imports a library that the
application has not imported. The library's own exceptions reach the caller.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from minibroker.common.lazy_imports import imported_class

from ...exceptions import NotSupported

Values = Mapping[str, Any]
_SQLALCHEMY = {
    False: (
        "sqlalchemy.engine.Connection", "sqlalchemy.orm.Session", "sqlalchemy.orm.scoped_session",
    ),
    True: (
        "sqlalchemy.ext.asyncio.AsyncConnection", "sqlalchemy.ext.asyncio.AsyncSession",
        "sqlalchemy.ext.asyncio.async_scoped_session",
    ),
}  # fmt: skip
"""SQLAlchemy's connection and session classes, by whether they are for asyncio."""
_DJANGO = (
    "django.db.backends.base.base.BaseDatabaseWrapper",
    "django.utils.connection.ConnectionProxy",
)


class CallerConnection(NamedTuple):
    """The interface to one of the application's connections."""

    placeholder: str
    """The library's form of a named parameter, with `{}` for the name."""
    has_rows: Callable[[str, Values], Awaitable[bool]]
    """Runs a statement, and returns whether it has a result row. The application's row factory
    determines the type of the rows. For a blocking connection, this never suspends.
    """


def adapt(transaction: object, is_async: bool) -> CallerConnection:
    """Wrap the `transaction` argument of the blocking or the asyncio client.

    Raises:
        TypeError: The argument is not a connection or session for this client.
    """
    if _is_instance(transaction, "psycopg.Transaction", "psycopg.AsyncTransaction"):
        transaction = transaction.connection  # type: ignore[attr-defined]  # checked by name
    if (found := _find(transaction, is_async)) is not None:
        return found
    given = f"{type(transaction).__module__}.{type(transaction).__qualname__}"
    if _find(transaction, not is_async) is None:
        raise TypeError(
            "transaction must be a connection of psycopg, Django or SQLAlchemy, or a SQLAlchemy "
            f"session, got {given}"
        )
    if is_async:
        raise TypeError(
            f"transaction is a blocking {given}, which would block the event loop: use "
            "minibroker_client.JobClient in the thread that owns it"
        )
    raise TypeError(f"transaction is an asyncio {given}: use minibroker_client.aio.JobClient")


def is_django(transaction: object) -> bool:
    """Return whether a `transaction` argument is Django's connection."""
    return _is_instance(transaction, *_DJANGO)


def blocking_session(transaction: Any) -> Any:
    """Return the SQLAlchemy `Session` behind any kind of session, or `None` for a connection."""
    (_, session, scoped), (_, async_session, async_scoped) = _SQLALCHEMY[False], _SQLALCHEMY[True]
    if _is_instance(transaction, scoped, async_scoped):
        transaction = transaction()
    if _is_instance(transaction, async_session):
        transaction = transaction.sync_session
    return transaction if _is_instance(transaction, session) else None


def _find(given: object, is_async: bool) -> CallerConnection | None:
    if _is_instance(given, *_SQLALCHEMY[is_async]):
        run = _run_sqlalchemy_async if is_async else _run_sqlalchemy
        return CallerConnection(":{}", partial(run, given))
    if is_async:
        is_psycopg = _is_instance(given, "psycopg.AsyncConnection")
        return (
            CallerConnection("%({})s", partial(_run_psycopg_async, given)) if is_psycopg else None
        )
    if _is_instance(given, "psycopg.Connection"):
        return CallerConnection("%({})s", partial(_run_psycopg, given))
    if _is_instance(given, "psycopg2.extensions.connection", *_DJANGO):
        return CallerConnection("%({})s", partial(_run_cursor, given))
    return None


def _is_instance(value: object, *paths: str) -> bool:
    classes = (imported_class(*path.rsplit(".", 1)) for path in paths)
    return isinstance(value, tuple(filter(None, classes)))


def _check_vendor(vendor: str) -> None:
    if vendor != "postgresql":
        raise NotSupported(f"transaction must be a connection to PostgreSQL, not to {vendor}")


async def _run_psycopg(connection: Any, statement: str, values: Values) -> bool:
    # The connection's own cursor class may use other placeholders.
    with sys.modules["psycopg"].Cursor(connection) as cursor:
        return bool(cursor.execute(statement, values, prepare=False).fetchall())


async def _run_psycopg_async(connection: Any, statement: str, values: Values) -> bool:
    async with sys.modules["psycopg"].AsyncCursor(connection) as cursor:
        await cursor.execute(statement, values, prepare=False)
        return bool(await cursor.fetchall())


async def _run_cursor(connection: Any, statement: str, values: Values) -> bool:
    _check_vendor(getattr(connection, "vendor", "postgresql"))
    with connection.cursor() as cursor:
        cursor.execute(statement, values)
        return bool(cursor.fetchall())


async def _run_sqlalchemy(given: Any, statement: str, values: Values) -> bool:
    # A session's `execute` would also flush its pending objects.
    connection = given if hasattr(given, "dialect") else given.connection()
    _check_vendor(connection.dialect.name)
    return bool(connection.execute(sys.modules["sqlalchemy"].text(statement), values).all())


async def _run_sqlalchemy_async(given: Any, statement: str, values: Values) -> bool:
    connection = given if hasattr(given, "dialect") else await given.connection()
    _check_vendor(connection.dialect.name)
    return bool((await connection.execute(sys.modules["sqlalchemy"].text(statement), values)).all())
