"""Records the exceptions that FastStream discards after it has rejected their messages."""

from __future__ import annotations

from collections.abc import Hashable
from functools import wraps
from typing import Any

from ..libraries import DISPATCHERS, Role, imported_methods, role_of_module
from ..patches.installer import Function, install
from .failures import traceback_of, watched


def watch_dispatchers(holder: object) -> bool:
    """Patch the imported frameworks until `holder` is released. Return whether there are any."""
    patches = [(kind, name, _wrap_dispatch) for kind, name in imported_methods(DISPATCHERS)]
    if patches:
        install(holder, patches)
    return bool(patches)


def _wrap_dispatch(real: Function) -> Function:
    @wraps(real)
    async def dispatch(subscriber: object, message: Any) -> Any:
        # FastStream's own test broker has no client, and raises the exception in the publisher.
        if role_of_module(type(message).__module__) is not Role.CLIENT:
            return await real(subscriber, message)
        key = id(subscriber), message.body, message.message_id
        is_retry = message.redelivered or "x-death" in message.headers
        try:
            result = await real(subscriber, message)
        except Exception as error:
            _record(key, error, is_retry)
            raise
        _record(key, None, is_retry)
        return result

    return dispatch


def _record(key: Hashable, error: Exception | None, is_retry: bool) -> None:
    # FastStream's own subclasses, such as `RejectMessage`, are instructions to it.
    is_signal = any(each.__name__ == "IgnoredException" for each in type(error).__mro__)
    for failures in list(watched):
        if error is not None and not is_signal:
            failures.add(
                key, f"a FastStream handler raised {error!r}\n{traceback_of(error)}", error
            )
        elif is_retry:
            failures.on_success(key)
