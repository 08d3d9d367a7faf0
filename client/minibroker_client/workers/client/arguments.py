"""The types and checks of the arguments that both clients' methods have."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, TypedDict

from minibroker.jobs.requests import UNIQUE_SCOPES, Unique
from minibroker.wire.properties import CONDITION

from ...dead_lettering.headers import application_headers
from ...message import copied
from ...queue import Queue
from ..dialects.delay_stages import parse_delay
from ..messages.outgoing import OutgoingJob


class CallOptions(TypedDict, total=False):
    """The arguments of `JobClient.call`, apart from `result_type`."""

    timeout: float | None
    headers: Mapping[str, Any] | None
    serializer: str | None
    compression: str | None
    priority: int


def name_of(queue: str | Queue) -> str:
    """Return a queue's name. Raises `ValueError` if it has none."""
    name = queue.name if isinstance(queue, Queue) else queue
    if not name or not isinstance(name, str):
        raise ValueError(f"queue must be a name or a Queue with a name, got {queue!r}")
    return name


def check_timeout(timeout: float | None) -> None:
    """Raise `ValueError` unless a timeout is positive and finite, or `None`."""
    if timeout is not None and not 0 < timeout < float("inf"):
        raise ValueError(f"timeout must be a positive number or None, got {timeout!r}")


def prepare_send(  # noqa: PLR0913 -- the options of `send`
    queue: str | Queue,
    delay: float | timedelta | None,
    timeout: float | None,
    *,
    headers: Mapping[str, Any] | None,
    serializer: str | None,
    priority: int,
    compression: str | None,
    unique: Unique | None,
) -> OutgoingJob:
    """Validate the arguments that `send` and `send_many` share."""
    check_timeout(timeout)
    outgoing = OutgoingJob(
        name_of(queue), queue if isinstance(queue, Queue) else None, parse_delay(delay), timeout,
        copied(application_headers(headers)) if headers else None, serializer, compression,
        checked_priority(priority), unique is not None,
    )  # fmt: skip
    if unique is not None:
        from minibroker.jobs.conditions import Condition  # noqa: PLC0415 -- few senders need it

        if unique not in UNIQUE_SCOPES:
            raise ValueError(
                f'unique must be "waiting", or "unfinished" to count a running job, got {unique!r}'
            )
        condition = {CONDITION: str(Condition(unique, outgoing.queue))}
        outgoing.headers = (outgoing.headers or {}) | condition
    return outgoing


def checked_priority(priority: int) -> int:
    """Return a message priority, or raise `ValueError`."""
    if priority not in range(256):
        raise ValueError(f"priority must be an integer from 0 to 255, got {priority!r}")
    return int(priority)
