"""Finds the exceptions of a consumer that its client library only logs, and classifies them."""

from __future__ import annotations

import logging
import sys
import traceback
from collections.abc import Iterator
from functools import wraps
from typing import Any

from ..libraries import (
    CALLBACK_LOGS,
    Role,
    module_of,
    role_of_module,
)
from ..patches.installer import Function, install
from ..patches.origins import current_owner


def watch_callback_logs(holder: object) -> None:
    """Pass each exception that is logged for a consumer's callback to that consumer.

    A handler or filter would miss it whenever the program has disabled these loggers.
    """
    install(holder, [(logging.getLogger(name), "error", _wrap_error) for name in CALLBACK_LOGS])


def _wrap_error(real: Function) -> Function:
    @wraps(real)
    def error(message: object, *arguments: Any, **options: Any) -> None:
        owner, info = current_owner(), options.get("exc_info")
        if owner and info and str(message).startswith(tuple(CALLBACK_LOGS.values())):
            raised = sys.exception() if info is True else info[1] if type(info) is tuple else info
            if isinstance(raised, BaseException):
                owner.on_error(raised)
        options["stacklevel"] = options.get("stacklevel", 1) + 1
        real(message, *arguments, **options)

    return error


def is_connection_error(error: BaseException) -> bool:
    """Return whether an exception could be a client's report of a lost connection."""
    return isinstance(error, OSError) or _is_client(type(error).__module__)


def _is_client(module: str) -> bool:
    return role_of_module(module.partition(".")[0]) is Role.CLIENT


def _modules_of(error: BaseException) -> list[str]:
    """Return the modules in a traceback, outermost first, without the kit and the stdlib."""
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    modules = (each for each in map(module_of, frames) if not each.startswith("minibroker.testing"))
    return [each for each in modules if role_of_module(each) is not Role.RUNTIME]


def is_internal(error: BaseException) -> bool:
    """Return whether an exception has passed through no code besides that of a client."""
    return all(map(_is_client, _modules_of(error)))


def comes_from_client(error: BaseException, ignored: tuple[type[Exception], ...] = ()) -> bool:
    """Return whether a client library raised an exception, or one that led to it.

    Exceptions of the `ignored` types do not count, and neither do their causes.
    """
    return any(
        any(map(_is_client, [type(each).__module__, *_modules_of(each)[-1:]]))
        for each in _chain(error, ignored)
        if not isinstance(each, AssertionError)  # from the test kit, which is in a client package
    )


def _chain(error: BaseException, ignored: tuple[type[Exception], ...]) -> Iterator[BaseException]:
    seen: set[int] = set()
    waiting = [error]
    while waiting:
        if id(each := waiting.pop()) not in seen and not isinstance(each, ignored):
            seen.add(id(each))
            yield each
            waiting += filter(None, [each.__cause__ or each.__context__])
            waiting += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
