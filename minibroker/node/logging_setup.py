"""Logging setup for the commands: text or JSON lines on standard error."""

from __future__ import annotations

import json
import logging
import sys
from typing import TextIO

from ..common.safe_text import printable
from ..common.unix_time import utc_datetime

TEXT_FORMAT = "%(asctime)s %(levelname)-7s %(message)s"


class _TextFormatter(logging.Formatter):
    """Formats a record as one line, so that text from a client cannot pose as another record."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 -- an override
        return printable(super().formatMessage(record))


class _JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON: time, level, logger, message and the event's fields."""

    def format(self, record: logging.LogRecord) -> str:
        entry: dict[str, object] = {
            "time": utc_datetime(record.created).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        entry.update(getattr(record, "fields", {}))
        if record.exc_info:
            entry["traceback"] = self.formatException(record.exc_info)
        return json.dumps(entry, ensure_ascii=False, default=repr)


def set_up(level: str, log_format: str, stream: TextIO | None = None) -> None:
    """Send log records of at least `level` to a stream or standard error, as "text" or "json"."""
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(_JsonFormatter() if log_format == "json" else _TextFormatter(TEXT_FORMAT))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    logging.getLogger("asyncio").setLevel(logging.WARNING)
