"""Imitates `transaction=` on a test broker, by sending a job right after the commit.

A crash between the two would lose the job, so no URL for production does this.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import Any
from weakref import WeakKeyDictionary

from ....exceptions import NotSupported

type Send = Callable[[], Awaitable[None] | None]
_pending: WeakKeyDictionary[Any, list[Send]] = WeakKeyDictionary()
"""By SQLAlchemy's transaction or savepoint. The sends of one that is rolled back die with it."""


class _EarlierSavepoints(int):
    """Django's savepoints up to this number. `on_commit` records only those of `atomic` blocks."""

    def __contains__(self, savepoint_id: str) -> bool:
        return int(savepoint_id.rpartition("x")[2]) <= self


async def after_commit(transaction: Any, send: Send) -> None:
    """Call `send` when the transaction of a connection or session that `adapt` accepts commits."""
    from ....backends.postgresql import caller_connections  # noqa: PLC0415 -- loads the model

    if caller_connections.is_django(transaction):
        _follow_django(transaction, send)
        return
    if (session := caller_connections.blocking_session(transaction)) is None:
        # psycopg has no hooks, and the event of a SQLAlchemy connection precedes its commit.
        raise _unsupported(
            "transaction must be Django's connection or a SQLAlchemy session, because other "
            "connections do not report their commit. Pass one of those"
        )
    if isawaitable(connecting := transaction.connection()):
        await connecting
    connection = session.connection()
    is_driver_autocommit = getattr(connection.connection, "autocommit", None) is True
    if not (is_driver_autocommit or connection._is_autocommit_isolation()):
        _follow_session(session, connection, send)
    elif (sending := send()) is not None:
        await sending


def _unsupported(problem: str) -> NotSupported:
    return NotSupported(f"on memory:// or a test broker, {problem}, or use a postgresql:// URL")


def _follow_django(connection: Any, send: Send) -> None:
    blocks, hooks = connection.atomic_blocks, connection.run_on_commit
    if not (connection.commit_on_exit if blocks else connection.get_autocommit()):
        raise _unsupported("Django reports no manual commit. Use atomic() with autocommit on")
    if not blocks:
        send()
        return
    hooks.append((_EarlierSavepoints(connection.savepoint_state), send, False))
    # Jobs go first, because a hook that raises cancels the rest. A `TestCase` captures by position.
    if not blocks[0]._from_testcase:
        hooks.sort(key=lambda hook: not isinstance(hook[0], _EarlierSavepoints))


def _follow_session(session: Any, connection: Any, send: Send) -> None:
    root, innermost = session.get_transaction(), _innermost(session)
    _, begun, will_commit, _ = root._connections[connection]  # no public API has these
    is_owner = will_commit and begun is connection.get_transaction()
    is_test_recipe = session.join_transaction_mode == "create_savepoint"
    is_in_step = innermost._connections[connection][1] is _innermost(connection)
    if not (is_in_step and (is_owner or is_test_recipe)):
        raise _unsupported(
            "the session must control its connection's transaction. Begin and commit through the "
            "session, join an outer transaction with join_transaction_mode='create_savepoint'"
        )
    events, sessions = sys.modules["sqlalchemy.event"], sys.modules["sqlalchemy.orm"].Session
    if not events.contains(sessions, "after_commit", _on_commit):
        events.listen(sessions, "after_commit", _on_commit, insert=True)  # before hooks that raise
    if not events.contains(connection, "commit", _reject_bypass):
        events.listen(connection, "commit", _reject_bypass)
        events.listen(connection, "before_cursor_execute", _reject_raw_commit)
    connection.info[__name__] = root, begun
    _pending.setdefault(innermost, []).append(send)


def _reject_raw_commit(connection: Any, _cursor: object, statement: str, *_: object) -> None:
    if re.match(r"(?i)\s*(commit|end)\b", statement):
        _reject_bypass(connection)


def _reject_bypass(connection: Any) -> None:
    if __name__ not in connection.info:  # it has reconnected
        return
    root, begun = connection.info[__name__]
    if root.is_active and begun.is_active:  # a session deactivates `root` before it commits
        connection.connection.rollback()  # SQLAlchemy assumes this of a failed commit
        raise _unsupported("a connection cannot commit a session's jobs. Call session.commit()")


def _innermost(owner: Any) -> Any:
    return owner.get_nested_transaction() or owner.get_transaction()


def _on_commit(session: Any) -> None:
    ended = _innermost(session)
    sends, outer = _pending.pop(ended, []), ended.parent
    if outer is not None:  # a savepoint was released
        while outer.parent is not None and not outer.nested:  # a flush has a level of its own
            outer = outer.parent
        _pending.setdefault(outer, []).extend(sends)
        return
    for send in sends:
        if (sending := send()) is not None:  # an `AsyncSession` runs its events in a greenlet
            sys.modules["sqlalchemy.util"].await_only(sending)
