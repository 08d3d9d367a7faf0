"""The simulation's queues and exchanges, and their settings."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from minibroker.wire.fields import Table

__all__ = ["ALL", "DEAD", "LATER", "QUEUES", "RULES", "Rules"]

DEAD = "dead"
"""The dead-letter queue."""
LETTERS: Table = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": DEAD}
ALL = "all"
"""A fanout exchange."""
LATER = "later"
"""A delayed exchange. The model treats it as a queue, because it holds messages."""


@dataclass(frozen=True, slots=True)
class Rules:
    """A queue's arguments, and the behaviour that the model expects from them."""

    arguments: Table = field(default_factory=dict)
    ttl: int | None = None
    """Milliseconds after which a message expires."""
    max_requeues: int | None = None
    """The maximum number of requeues per message."""
    retains: int | None = None
    """The total body size above which the oldest messages may be dropped."""
    forwards_to: str = ""
    """The queue that receives dead-lettered or released messages."""
    drops_transient: bool = True
    """Whether a restart drops transient messages."""
    bound: bool = False
    """Whether the queue is bound to `ALL`. At most one dead-lettering queue is, so that a message
    is dead-lettered only once."""


QUEUES = {
    "plain": Rules(bound=True),
    "timed": Rules({**LETTERS, "x-message-ttl": 1000}, ttl=1000, forwards_to=DEAD),
    "short": Rules({**LETTERS, "x-max-length": 5}, forwards_to=DEAD),
    "levels": Rules({**LETTERS, "x-max-priority": 3}, forwards_to=DEAD),
    "quorum": Rules(
        {**LETTERS, "x-queue-type": "quorum", "x-delivery-limit": 3},
        max_requeues=3,
        forwards_to=DEAD,
        drops_transient=False,
        bound=True,
    ),
    "stream": Rules(
        {"x-queue-type": "stream", "x-max-length-bytes": 2000},
        retains=2000,
        drops_transient=False,
        bound=True,
    ),
    "ruled": Rules(),
    "late": Rules(),
    DEAD: Rules(),
}
"""A policy limits the length of `ruled`, and `LATER` releases its messages to `late`."""
RULES = {**QUEUES, LATER: Rules(forwards_to="late")}
