"""The results of peeking at and moving queued messages.

`minibroker.core.contents` produces them, and the HTTP API converts them to JSON.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from ..jobs.requests import JobState
from ..wire.properties import Properties
from .origin import Origin


@dataclass(frozen=True, slots=True)
class PeekedMessage:
    """A read-only view of a queued message. Times are in milliseconds, relative to now."""

    number: int
    """The number that identifies the message within its queue. In a stream, this is the offset."""
    state: Literal["unacked", "held"] | JobState
    """The message's state. `delayed` means that it awaits a retry or is a delayed job, `held` that
    an exchange delays it or that it is a dead letter that its queue cannot forward yet. `running`,
    `retrying`, `done` and `failed` occur only in lists of jobs.
    """
    exchange: str
    routing_key: str
    properties: Properties
    body: bytes
    """The body, which may be truncated."""
    size: int
    """The size of the whole body, in bytes."""
    redelivered: bool = False
    deliveries: int = 0
    """The delivery count of a quorum queue: how often the message has been requeued."""
    expires_in: int | None = None
    """The time until the message expires. Negative if it has expired but not yet
    reached the head.
    """
    due_in: int | None = None
    """The time until a delayed or held message becomes available to consumers."""
    age: int | None = None
    """The time since the message was appended to a stream."""
    consumer: str | None = None
    """The tag of the consumer that has the message. `None` if there is none, or if `get` fetched
    it.
    """
    origin: Origin | None = None
    """The queue in which a dead letter failed, and the route by which it had entered it."""
    extra_keys: tuple[str, ...] = ()
    """The additional routing keys from the CC and BCC headers."""
    due_at: int | None = None
    """The due time of a waiting job, in milliseconds since the epoch on the broker's wall clock."""
    progress: str | None = None
    """The JSON text that a running job has last reported."""
    ref: str | None = field(default=None, compare=False)
    """The number with the incarnation of its queue, by which HTTP requests name the message."""


@dataclass(slots=True)
class Peek:
    """One page of messages."""

    messages: list[PeekedMessage] = field(default_factory=list)
    next: str | None = None
    """The value to pass as `after` for the next page, or `None` if this is the last page."""
    scanned: int = 0
    """The number of messages that were examined for this page."""


type JobResult = Peek | dict[JobState, int] | int | list[int]
"""A page of jobs, the counts by state, the number of changed jobs, the time, or cancelled runs."""


@dataclass(slots=True)
class Moved:
    """The result of a move, copy, requeue or delete operation."""

    count: int = 0
    """The number of messages that were processed successfully."""
    left: dict[str, int] = field(default_factory=dict)
    """The number of skipped messages, by reason."""
    targets: dict[str, int] = field(default_factory=dict, compare=False)
    """The number of messages that each queue received, by queue name."""
