"""Connection errors that redis-py's exception classes catch too.

Kombu raises redis-py's errors, so Kombu programs use `except redis.ConnectionError`.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import Any

from ..exceptions import ConnectionForced

CLASS_NAMES = ("AuthenticationError", "ConnectionError", "TimeoutError")
"""redis-py's classes for a failed connection, subclasses first."""


def connection_forced(text: str, method: str, cause: BaseException | None) -> ConnectionForced:
    """Create the error for a failed connection, with the class of a redis-py error behind it."""
    module = sys.modules.get("redis.exceptions")
    seen: set[int] = set()
    while module is not None and cause is not None and id(cause) not in seen:
        seen.add(id(cause))
        for name in CLASS_NAMES:
            if isinstance(cause, getattr(module, name, ())):
                return _combined_class(getattr(module, name))(text, method)
        cause = cause.__cause__
    return ConnectionForced(text, method)


@cache
def _combined_class(redis_class: type[Exception]) -> type[ConnectionForced]:
    members = {
        **vars(redis_class()),  # its `__init__` is not called
        "__module__": ConnectionForced.__module__,
        "__reduce__": _reduce,
        "__repr__": Exception.__repr__,
    }
    return type(ConnectionForced.__name__, (ConnectionForced, redis_class), members)


def _reduce(error: ConnectionForced) -> tuple[Any, ...]:
    return ConnectionForced, error.args, vars(error)
