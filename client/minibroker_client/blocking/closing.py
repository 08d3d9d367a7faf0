"""Reporting pipelined publishes when a channel or connection closes, or when the process exits."""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING
from weakref import WeakSet

from minibroker.common import exits
from minibroker.common.real_time import monotonic

from ..exceptions import MiniBrokerClientError
from ..lifecycle.failures import name_messages, reports_earlier

if TYPE_CHECKING:
    from .shared_window import SharedWindow
    from .window import Window

logger = logging.getLogger("minibroker_client.connection")
CONFIRM_TIMEOUT = 10.0
"""Seconds without any confirm after which closing, or the exit, stops waiting."""
RESEND_TIMEOUT = 30.0
"""Seconds for which closing, or the exit, tries to reconnect for messages with `retry=True`."""
_at_exit: WeakSet[SharedWindow] = WeakSet()


def finish_all(windows: Iterable[Window]) -> None:
    """Wait for the windows that concern this thread, and raise one error for all their failures."""
    end = monotonic() + CONFIRM_TIMEOUT
    own = [each for each in list(windows) if each.owner in (None, threading.get_ident())]
    errors = [error for each in own if (error := each.finish_for_close(end)) is not None]
    if errors:
        name_messages(errors[0], [each for error in errors for each in error.failed_messages])
        raise errors[0]


def finish_at_exit(window: SharedWindow) -> None:
    """Register a channel's window for `finish_unclosed`."""
    _at_exit.add(window)
    exits.at_exit(exits.CLIENTS, finish_unclosed)


def finish_unclosed() -> None:
    """Wait for the confirms of the channels that were never closed, and log their failures."""
    end = monotonic() + CONFIRM_TIMEOUT
    for each in list(_at_exit):
        each.stop_other_threads()
        error: Exception | None
        try:
            error = each.finish_for_close(end) if each.is_held else None
        except Exception as failure:  # noqa: BLE001 -- such as from a callback; others must finish
            error = failure
        if error is not None:
            log_unreported("at exit", error)


def close_without_masking(close: Callable[[], None], handled: BaseException | None) -> None:
    """Call `close`, and only log its error if another exception is propagating.

    If that exception reports failed messages, the further ones are added to it instead.
    `handled` is the exception that was already being handled when the `with` block began.
    """
    current = sys.exception()
    try:
        close()
    except MiniBrokerClientError as error:
        if current is None or current is handled:
            raise
        if (
            isinstance(current, MiniBrokerClientError)
            and current.failed_messages
            and error.failed_messages
        ):
            first, last = (current, error) if reports_earlier(current) else (error, current)
            name_messages(current, [*first.failed_messages, *last.failed_messages])
        else:
            log_unreported(f"while closing after {type(current).__name__}", error)


def log_unreported(occasion: str, error: Exception) -> None:
    """Log an error that no call can raise."""
    logger.error("%s: %s: %s", occasion, type(error).__name__, error)
