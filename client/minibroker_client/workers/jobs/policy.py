"""Decides what happens to a job. This module does no I/O and reads no clock.

A first delivery that gets a slot runs, and a job that succeeds is acked. Everything else is an
event, for which `decide` returns the action.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

MAX_DELIVERIES = 1000
"""The limit that replaces a quorum queue's delivery limit, for handlers that keep requeuing."""
MAX_PROTECTED_DELIVERIES = 100
"""The deliveries after which a queue's own dead-letter exchange may take a message."""


class Action(Enum):
    """The next step of a job."""

    RUN = auto()
    RUN_ALONE = auto()
    """Run while no other job does, so that a crash can be attributed."""
    HOLD = auto()
    """Keep waiting for a slot."""
    HAND_BACK = auto()
    """Return to the queue without a run."""
    RENEW = auto()
    """Replace the message with a copy, whose delivery count starts again."""
    RETRY = auto()
    REPLY_WITH_ERROR = auto()
    DEAD_LETTER = auto()


@dataclass(slots=True)
class Rules:
    """The settings of a handler and of its queue."""

    retries: int | None = 0
    max_crashes: int | None = None
    delivery_limit: int | None = None
    """The known number of requeues after which the queue drops or dead-letters a message."""
    lowest_delivery_limit: int | None = None
    """The lowest limit to allow for, if an operator can set one that the worker cannot read."""
    is_ordered: bool = False
    """Whether the queue has a single active consumer. A copy would lose its position."""
    has_dead_letter_exchange: bool = False
    has_consumer_timeout: bool = True
    handler_requeues: bool = False
    """Whether the handler has called `message.requeue()`."""


@dataclass(slots=True)
class History:
    """The counters and properties of a delivered message."""

    attempt: int = 1
    requeues: int = 0
    """The queue's count of earlier deliveries."""
    earlier_deliveries: int = 0
    """The deliveries of the messages that this copy replaces."""
    has_caller: bool = False


@dataclass(slots=True)
class Redelivered:
    """The message has arrived, and has been delivered before."""


@dataclass(slots=True)
class Overdue:
    """The message has waited for a slot for longer than it should."""

    has_idle_consumer: bool
    exceeds_max_wait: bool


@dataclass(slots=True)
class Released:
    """The worker will not start the message, because it is stopping or is handing it back."""


@dataclass(slots=True)
class Crashed:
    """Earlier runs of the message have ended with a dead worker or a lost lease."""

    count: int
    was_alone: bool
    """Whether no other job was running during the latest of them."""


@dataclass(slots=True)
class Failed:
    """An attempt has raised an exception."""

    is_permanent: bool
    is_expected: bool


type Event = Redelivered | Overdue | Released | Crashed | Failed


def decide(event: Event, history: History, rules: Rules) -> Action:
    """Return the action that follows an event."""
    match event:
        case Redelivered():
            return _protect_from_delivery_limit(history, rules)
        case Overdue():
            # Without another consumer, the only gain is that the consumer timeout starts again.
            needs_time = event.exceeds_max_wait and rules.has_consumer_timeout
            return Action.HAND_BACK if event.has_idle_consumer or needs_time else Action.HOLD
        case Released():
            lowest, requeues = rules.lowest_delivery_limit, history.requeues + 1
            is_risky = _is_near_limit(requeues, rules) if lowest is None else requeues > lowest
            return Action.RENEW if is_risky else Action.HAND_BACK
        case Crashed():
            is_guilty = event.was_alone and event.count >= (rules.max_crashes or 0)
            return Action.DEAD_LETTER if is_guilty else Action.RUN_ALONE
        case Failed():
            if event.is_expected and history.has_caller:
                return Action.REPLY_WITH_ERROR
            has_retries = rules.retries is None or history.attempt <= rules.retries
            return Action.RETRY if has_retries and not event.is_permanent else Action.DEAD_LETTER


def _protect_from_delivery_limit(history: History, rules: Rules) -> Action:
    relies_on_the_queue = rules.has_dead_letter_exchange and (
        rules.handler_requeues
        or rules.max_crashes is None
        or history.earlier_deliveries > MAX_PROTECTED_DELIVERIES
    )
    if relies_on_the_queue or not _is_near_limit(history.requeues, rules):
        return Action.RUN
    is_endless = history.earlier_deliveries + history.requeues >= MAX_DELIVERIES
    return Action.DEAD_LETTER if is_endless else Action.RENEW


def _is_near_limit(requeues: int, rules: Rules) -> bool:
    limit = rules.delivery_limit
    return limit is not None and requeues >= max(limit if rules.is_ordered else limit // 2, 1)
