"""Imitates `transaction=` on a test broker, by sending a job right after the commit.

A crash between the two would lose the job, so no URL for production does this.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import Any
from weakref import WeakKeyDictionary

from ...exceptions import NotSupported

type Send = Callable[[], Awaitable[None] | None]
_pending: WeakKeyDictionary[Any, list[Send]] = WeakKeyDictionary()
"""By SQLAlchemy's transaction or savepoint. The sends of one that is rolled back die with it."""


def after_commit(transaction: Any, send: Send) -> None:
    """Call `send` when the transaction of a connection or session that `adapt` accepts commits."""
    from ...backends.postgresql import caller_connections  # noqa: PLC0415 -- loads the model

    if caller_connections.is_django(transaction):
        transaction.on_commit(send)
        return
    if (session := caller_connections.blocking_session(transaction)) is None:
        # psycopg has no hooks, and the event of a SQLAlchemy connection precedes its commit.
        raise NotSupported(
            "on memory:// or a test broker, transaction must be Django's connection or a "
            "SQLAlchemy session, because other connections do not report their commit. Test this "
            "code with a postgresql:// URL"
        )
    session.get_bind()  # raises for a session with several binds, as it would in production
    events = sys.modules["sqlalchemy.event"]
    if not events.contains(session, "after_commit", _on_commit):
        events.listen(session, "after_commit", _on_commit)
    _pending.setdefault(_innermost(session) or session.begin(), []).append(send)


def _innermost(session: Any) -> Any:
    return session.get_nested_transaction() or session.get_transaction()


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
