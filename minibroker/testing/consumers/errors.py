"""Finds the exceptions of a consumer that its client library only logs, and classifies them."""

from __future__ import annotations

import logging
import sys
import traceback
from collections.abc import Iterator
from functools import wraps
from typing import Any

from ..patches.origins import current_owner
from ..patches.wrapping import Function, wrap_once
from ..waiting.threads import SYSTEM_PACKAGES, module_of

CLIENT_PACKAGES = frozenset({
    "aio_pika", "aiormq", "amqp", "amqpstorm", "kombu", "minibroker", "minibroker_client", "pamqp",
    "pika", "rabbitpy",
})  # fmt: skip
"""Client packages. An exception from one of these is expected when a connection is closed."""
CALLBACK_LOGS = {
    "aiormq.channel": "Consumer callback failed",
    "asyncio": "Exception in callback",
    "concurrent.futures": "exception calling callback for",
    "pika.adapters.thread_safe_connection": "Unhandled exception in",
}
"""The loggers that report the exception of a callback, each with the start of that message."""


def watch_callback_logs() -> None:
    """Pass each exception that is logged for a consumer's callback to that consumer.

    A handler or filter would miss it whenever the program has disabled these loggers.
    """
    for name in CALLBACK_LOGS:
        wrap_once(logging.getLogger(name), "error", _wrap_error)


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
    return isinstance(error, OSError) or type(error).__module__.partition(".")[0] in CLIENT_PACKAGES


def _packages_of(error: BaseException) -> list[str]:
    """Return the packages in a traceback, outermost first, without the kit and the stdlib."""
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    modules = (each for each in map(module_of, frames) if not each.startswith("minibroker.testing"))
    packages = (each.partition(".")[0] for each in modules)
    return [each for each in packages if each not in SYSTEM_PACKAGES]


def is_internal(error: BaseException) -> bool:
    """Return whether an exception has passed through no code besides that of a client."""
    return CLIENT_PACKAGES.issuperset(_packages_of(error))


def comes_from_client(error: BaseException) -> bool:
    """Return whether a client library raised an exception, or one that led to it."""
    return any(
        type(each).__module__.partition(".")[0] in CLIENT_PACKAGES
        or not CLIENT_PACKAGES.isdisjoint(_packages_of(each)[-1:])
        for each in _chain(error)
        if not isinstance(each, AssertionError)  # from the test kit, which is a client package
    )


def _chain(error: BaseException) -> Iterator[BaseException]:
    seen: set[int] = set()
    waiting = [error]
    while waiting:
        if id(each := waiting.pop()) not in seen:
            seen.add(id(each))
            yield each
            waiting += filter(None, [each.__cause__ or each.__context__])
            waiting += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
