"""Kombu-compatible logging helpers, including a mixin that logs under its class name."""

from __future__ import annotations

import logging
import sys
from logging.handlers import WatchedFileHandler
from typing import Any

from .utils.encoding import safe_str
from .utils.functional import maybe_evaluate

__all__ = ["LOG_LEVELS", "Log", "LogMixin", "get_logger", "get_loglevel", "setup_logging"]

_LEVELS = {"FATAL": logging.FATAL, "WARN": logging.WARNING, **logging.getLevelNamesMapping()}
LOG_LEVELS: dict[Any, Any] = {
    **_LEVELS, **{number: logging.getLevelName(number) for number in _LEVELS.values()},
}  # fmt: skip
"""A two-way mapping between log level names and numbers."""


def get_logger(logger: str | logging.Logger) -> logging.Logger:
    """Return a logger, given by name or as an object, adding a `NullHandler` if it has none."""
    found = logging.getLogger(logger) if isinstance(logger, str) else logger
    if not found.handlers:
        found.addHandler(logging.NullHandler())
    return found


def get_loglevel(level: str | int) -> int:
    """Convert a case-insensitive level name to its number. A number is returned unchanged."""
    number: int = LOG_LEVELS[level.upper()] if isinstance(level, str) else level
    return number


def setup_logging(loglevel: str | int | None = None, logfile: Any = None) -> logging.Logger:
    """Configure and return the root logger, unless it already has a handler.

    `logfile` is a path or an open file and defaults to standard error. `loglevel` defaults to
    `ERROR`.
    """
    root = logging.getLogger()
    if not root.handlers:
        target: Any = logfile or sys.__stderr__
        root.addHandler(
            logging.StreamHandler(target)
            if hasattr(target, "write")
            else WatchedFileHandler(target)
        )
        root.setLevel(get_loglevel(loglevel or logging.ERROR))
    return root


class LogMixin:
    """A mixin with logging methods that prefix each message with the class name."""

    _logger: logging.Logger | None = None

    @property
    def logger_name(self) -> str:
        """The logger name and message prefix. Defaults to the class name."""
        return type(self).__name__

    def get_logger(self) -> logging.Logger:
        """Return the logger to use. Subclasses may override this method."""
        return get_logger(self.logger_name)

    @property
    def logger(self) -> logging.Logger:
        """The cached result of `get_logger`."""
        if self._logger is None:
            self._logger = self.get_logger()
        return self._logger

    def annotate(self, text: str) -> str:
        """Prefix a log message with `logger_name`."""
        return f"{self.logger_name} - {text}"

    def log(self, severity: int, *args: Any, **kwargs: Any) -> None:
        """Log a format string with its values, or several objects separated by spaces.

        Values of type `lazy` are evaluated first.
        """
        if not self.logger.isEnabledFor(severity):
            return
        text, *values = args
        if not (values and isinstance(text, str)):
            text, values = "%s", [" ".join(map(safe_str, args))]
        self.logger.log(severity, self.annotate(text), *map(maybe_evaluate, values), **kwargs)

    def debug(self, *args: Any, **kwargs: Any) -> None:
        """Log a message at `DEBUG` level."""
        self.log(logging.DEBUG, *args, **kwargs)

    def info(self, *args: Any, **kwargs: Any) -> None:
        """Log a message at `INFO` level."""
        self.log(logging.INFO, *args, **kwargs)

    def warn(self, *args: Any, **kwargs: Any) -> None:
        """Log a message at `WARNING` level."""
        self.log(logging.WARNING, *args, **kwargs)

    def error(self, *args: Any, **kwargs: Any) -> None:
        """Log a message at `ERROR` level, with the traceback unless `exc_info=False`."""
        self.log(logging.ERROR, *args, **{"exc_info": True, **kwargs})

    def critical(self, *args: Any, **kwargs: Any) -> None:
        """Log a message at `CRITICAL` level, with the traceback unless `exc_info=False`."""
        self.log(logging.CRITICAL, *args, **{"exc_info": True, **kwargs})

    def is_enabled_for(self, level: str | int) -> bool:
        """Return whether the logger is enabled for a level, given by name or number."""
        return self.logger.isEnabledFor(get_loglevel(level))

    def get_loglevel(self, level: str | int) -> int:
        """Convert a level name to its number."""
        return get_loglevel(level)


class Log(LogMixin):
    """A standalone `LogMixin` with an explicit name and an optional logger."""

    def __init__(self, name: str, logger: logging.Logger | None = None) -> None:
        self._name = name
        self._logger = logger

    @property
    def logger_name(self) -> str:
        """The logger name and message prefix."""
        return self._name
