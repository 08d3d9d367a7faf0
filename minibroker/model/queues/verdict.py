"""Whether a queue accepts a message, and the limit that decides it."""

from __future__ import annotations

from typing import Literal, NamedTuple, TypeAlias

Limit: TypeAlias = Literal["max-length", "max-length-bytes", "held-dead-letters"]
"""A cause for which a queue is full. The last one: held dead letters are waiting for its room."""


class Verdict(NamedTuple):
    """The result of `BaseQueue.verdict`."""

    accepts: bool
    limit: Limit | None = None
    """The cause for which the queue is full. If it accepts the message anyway, it drops another."""


HAS_ROOM = Verdict(accepts=True)
