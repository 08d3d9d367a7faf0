"""Rejects a priority that its queue would ignore."""

from __future__ import annotations

from typing import Any

from ....exceptions import ChannelException, NotFound, NotSupported
from ....lifecycle.declarations import QUEUE_TYPE, read_settings
from ....queue import Queue
from ..requests import RequestSession


async def check_priorities(session: RequestSession, queue: str, definition: Queue | None) -> None:
    """Raise `NotSupported` if a queue is known to ignore priorities, without creating it.

    Raises `NotFound` if the queue is missing, and its definition has no priorities.
    """
    dialect, given = session.dialect, {} if definition is None else definition._arguments() or {}
    if _has_priorities(given) or dialect.has_implicit_priorities or dialect.may_hide_queues:
        return
    try:
        await session.pool.declare(queue, passive=True)
    except NotFound:
        raise
    except ChannelException:  # the user may only publish, or the queue is exclusive
        return
    settings = await read_settings(session.pool, queue, given)
    if settings is None or _has_priorities(settings):
        return
    if not await dialect.is_quorum_by_default(queue, settings):
        raise no_priorities(queue, "has no priorities, and cannot gain them")


def no_priorities(queue: str, reason: str) -> NotSupported:
    """Build the error for a priority that would have no effect."""
    return NotSupported(
        f"priority= would have no effect, because queue {queue!r} {reason}. Omit it, or create the "
        f"queue by passing Queue({queue!r}, max_priority=9) to the handler and to `send`"
    )


def _has_priorities(arguments: dict[str, Any]) -> bool:
    return bool(arguments.get("x-max-priority")) or arguments.get(QUEUE_TYPE) == "quorum"
