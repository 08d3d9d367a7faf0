"""Debugging helpers that log the client's activity."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import wraps
from types import TracebackType
from typing import Any, Self

from ..log import get_logger
from .functional import reprcall

__all__ = ["Logwrapped", "setup_logging"]


def setup_logging(
    loglevel: int | None = logging.DEBUG, loggers: Iterable[str] | None = None
) -> None:
    """Send log output to standard error, for the named loggers or else the whole client."""
    for name in loggers or ("minibroker_client",):
        logger = get_logger(name)
        logger.addHandler(logging.StreamHandler())
        logger.setLevel(logging.DEBUG if loglevel is None else loglevel)


class Logwrapped:
    """A proxy that logs every method call on an object at `DEBUG` level.

    `ident` is a prefix for each log line, in which `{0}` is replaced by the object.
    """

    def __init__(
        self, instance: Any, logger: str | logging.Logger | None = None, ident: str | None = None
    ) -> None:
        self.instance = instance
        self.logger = get_logger(logger or "minibroker_client.calls")
        self.ident = ident

    def __getattr__(self, key: str) -> Any:
        found = getattr(self.instance, key)
        if not callable(found):
            return found

        @wraps(found)
        def logged(*args: Any, **kwargs: Any) -> Any:
            who = self.ident.format(self.instance) if self.ident else ""
            self.logger.debug("%s%s", who, reprcall(key, args, kwargs))
            return found(*args, **kwargs)

        return logged

    def __enter__(self) -> Self:
        self.instance.__enter__()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> Any:
        return self.instance.__exit__(exc_type, exc_val, exc_tb)

    def __repr__(self) -> str:
        return repr(self.instance)

    def __dir__(self) -> list[str]:
        return dir(self.instance)
