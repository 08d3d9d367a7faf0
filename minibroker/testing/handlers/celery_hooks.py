"""Records the exceptions of errbacks, hooks and signal handlers, which Celery only logs."""

from __future__ import annotations

import logging
import sys
import traceback
from functools import wraps
from typing import Any

from ..libraries import module_of
from ..patches.installer import Function, install
from .failures import traceback_of, watched

LOGGERS = "celery.app.trace", "celery.backends.base", "celery.utils.dispatch.signal"
MESSAGE_PARTS = "Errback %r raised", "Signal handler %r raised", " handler raised: %r"


def watch_hooks(holder: object) -> None:
    """Patch Celery's loggers, which may be disabled, until `holder` is released."""
    install(holder, [(logging.getLogger(name), "exception", _wrap_log) for name in LOGGERS])


def _wrap_log(real: Function) -> Function:
    @wraps(real)
    def log(message: object, *arguments: Any, **options: Any) -> None:
        error, text = sys.exception(), str(message)
        if error is not None and any(it in text for it in MESSAGE_PARTS) and not _is_fixup(error):
            report = f"Celery logged: {text % arguments}\n{traceback_of(error)}"
            for failures in list(watched):
                failures.add(report, report, error)
        options["stacklevel"] = options.get("stacklevel", 1) + 1
        real(message, *arguments, **options)

    return log


def _is_fixup(error: BaseException) -> bool:
    """Return whether Celery's own Django receivers raised, as they do without database access."""
    frames = traceback.walk_tb(error.__traceback__)
    return any(module_of(frame).startswith("celery.fixups") for frame, _ in frames)
