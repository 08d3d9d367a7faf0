"""The simulation's queues and exchanges, and their settings."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from minibroker.wire.fields import Table

__all__ = ["ALL", "DEAD", "LATER", "QUEUES", "RULES", "Rules"]

DEAD = "dead"
"""Where dead letters go."""
LETTERS: Table = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": DEAD}
ALL = "all"
"""A fanout exchange."""
LATER = "later"
"""An exchange that holds messages for a while; it counts as a place for them, as queues do."""


@dataclass(frozen=True, slots=True)
class Rules:
    """What a queue does by itself."""

    arguments: Table = field(default_factory=dict)
    ttl: int | None = None
    """Milliseconds after which a message expires."""
    tries: int | None = None
    """How often a message may come back."""
    retains: int | None = None
    """Bytes of bodies from which on the oldest may go."""
    leads: str = ""
    """Where what it gives up goes."""
    forgets: bool = True
    """Whether a restart takes what is not persistent."""
    bound: bool = False
    """Whether the exchange `ALL` leads here: of those that have dead letters to one at the most,
    so that a message dies once."""


QUEUES = {
    "plain": Rules(bound=True),
    "timed": Rules({**LETTERS, "x-message-ttl": 1000}, ttl=1000, leads=DEAD),
    "short": Rules({**LETTERS, "x-max-length": 5}, leads=DEAD),
    "levels": Rules({**LETTERS, "x-max-priority": 3}, leads=DEAD),
    "quorum": Rules(
        {**LETTERS, "x-queue-type": "quorum", "x-delivery-limit": 3},
        tries=3,
        leads=DEAD,
        forgets=False,
        bound=True,
    ),
    "stream": Rules(
        {"x-queue-type": "stream", "x-max-length-bytes": 2000},
        retains=2000,
        forgets=False,
        bound=True,
    ),
    "ruled": Rules(),
    "late": Rules(),
    DEAD: Rules(),
}
"""A policy limits the length of `ruled`, and what was held by `LATER` comes to `late`."""
RULES = {**QUEUES, LATER: Rules(leads="late")}
