"""The description of an exception that a dead letter carries."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from minibroker.jobs.headers import EXCEPTION_MESSAGE, EXCEPTION_TYPE

MAX_TEXT_LENGTH, MAX_TRACE_LENGTH = 1000, 4000
"""Limits in characters, because all headers together must fit into one frame."""


@dataclass(slots=True)
class Description:
    """An exception as plain text."""

    module: str
    name: str
    text: str
    full_trace: str
    original: BaseException | None
    """The exception, unless it cannot be formatted or has stayed in another process."""

    @property
    def trace(self) -> str:
        """The end of the traceback."""
        return _encodable(self.full_trace[-MAX_TRACE_LENGTH:])

    @property
    def summary(self) -> dict[str, str]:
        """The headers with the exception's class name and text."""
        return {EXCEPTION_TYPE: self.name, EXCEPTION_MESSAGE: self.text}


def describe(error: BaseException) -> Description:
    """Describe an exception, and remove the causes that must not be logged."""
    for each in error_chain(error):
        if vars(each).get("_has_private_cause"):  # a validator's error, with a body's values
            each.__cause__ = each.__context__ = None
    kind, text = type(error), ""
    with suppress(BaseException):  # the application's `__str__` has a bug
        text = _encodable(str(error)[:MAX_TEXT_LENGTH])
    try:
        trace, original = traceback.format_exception(error), error
    except Exception:  # noqa: BLE001 -- a `__getattr__` has a bug, on which loggers fail too
        trace = [*traceback.format_tb(error.__traceback__), f"{kind.__name__}: {text}\n"]
        original = None
    return Description(kind.__module__, kind.__name__, text, "".join(trace), original)


def error_chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception, its causes and contexts, and the members of exception groups."""
    pending = [error]
    seen: set[int] = set()
    while pending:
        if (each := pending.pop()) is not None and id(each) not in seen:
            seen.add(id(each))
            yield each
            pending += (each.__cause__, each.__context__)
            pending += each.exceptions if isinstance(each, BaseExceptionGroup) else ()


def _encodable(text: str) -> str:
    """Escape lone surrogates, which UTF-8 cannot encode."""
    return text.encode(errors="backslashreplace").decode()
