"""The record of a dead letter that its quorum queue holds until every target has accepted it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from .classic import Queue
    from .quorum import QuorumEntry, QuorumQueue

type Resource = tuple[Literal["queue", "exchange"], str]
"""The kind and name of a queue or exchange, which need not exist."""

DUE_BY_REASON = {"expired": -1, "rejected": -2, "delivery_limit": -3}
"""A held dead letter is stored as a delayed retry, with one of these in place of the due time.

A release without at-least-once dead-lettering reads an overdue retry, and so keeps the message.
"""
REASON_BY_DUE = {due: reason for reason, due in DUE_BY_REASON.items()}


@dataclass(slots=True, eq=False)
class HeldLetter:
    """A message that is no longer deliverable, and the progress of its dead-lettering."""

    source: QuorumQueue
    entry: QuorumEntry
    reason: str
    """The `x-death` reason."""
    accepted_by: tuple[Resource, ...] = ()
    """The targets that have a copy. Not persisted, so they get another one after a restart."""
    full_targets: tuple[Queue, ...] = ()
    """The queues in which the letter waits for room."""
    watched: tuple[Resource, ...] = ()
    """The queues and exchanges that determine the letter's route."""
