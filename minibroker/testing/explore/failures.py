"""The failures that exploration injects, and the points in a test at which it injects them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from ...model.queues import BaseQueue
from ..faults.case import Kind
from ..faults.fault import Fault

RANDOM_PART = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{12,}", re.IGNORECASE)
"""A UUID or a random hexadecimal string, which differs in each run."""
SERVER_NAMED = "amq.gen"


def stable_name(name: str) -> str:
    """Return a name without the parts that differ in each run."""
    return RANDOM_PART.sub("_", name)


def place_of(queue: BaseQueue) -> str:
    """Return the name under which a queue is recognized in another run."""
    return SERVER_NAMED if queue.declaration.server_named else stable_name(queue.name)


def place_of_publish(exchange: str, queues: Iterable[BaseQueue]) -> str:
    """Return the names of the queues that a message is routed to, or else of its exchange."""
    return "+".join(sorted(set(map(place_of, queues)))) or stable_name(exchange) or "amq.default"


@dataclass(slots=True)
class Event:
    """A publish, delivery or ack of the application."""

    kind: Kind
    place: str
    number: int
    """The position among the events of this kind and place, from 1."""
    is_excluded: bool = False
    in_fixture: bool = False
    is_follow_up: bool = False
    """Whether this is a retry, dead letter or reply of `Worker`, which takes a nack as final."""
    has_confirms: bool = False
    in_transaction: bool = False
    stays_queued: bool = False
    """Whether a published message enters a queue that the application does not consume."""
    auto_ack: bool = False
    can_crash: bool = False
    """Whether the client is a consumer that the test kit can start again."""


class Failure(NamedTuple):
    """A kind of failure that happens in production."""

    name: str
    kind: Kind
    text: str
    """A sentence about the failure, with placeholders for the message and its place."""
    add_actions: Callable[[Fault, Callable[[], None]], object]
    """Adds the actions to a fault. The second argument restarts the broker."""
    applies: Callable[[Event], bool] = lambda _: True

    @property
    def is_crash(self) -> bool:
        """Whether the failure kills a consumer."""
        return self.name.startswith("crash")


FAILURES = (
    Failure(
        "lose-publish",
        "publish",
        "The connection dropped before the broker had stored {message} for {place}.",
        lambda fault, _: fault.lose_publish(),
    ),
    Failure(
        "lose-confirm",
        "publish",
        "The connection dropped after the broker had stored {message} for {place}, but before "
        "its confirm.",
        lambda fault, _: fault.abort(),
        lambda event: event.has_confirms or event.in_transaction,
    ),
    Failure(
        "nack",
        "publish",
        "The broker nacked {message} for {place}.",
        lambda fault, _: fault.nack(),
        lambda event: event.has_confirms and not event.is_follow_up,
    ),
    Failure(
        "restart-after-publish",
        "publish",
        "The broker restarted after {message} had been published to {place}.",
        Fault._restart_with,
        lambda event: event.stays_queued,
    ),
    Failure(
        "lose-delivery",
        "delivery",
        "The connection dropped while {message} was on its way from {place} to the consumer.",
        lambda fault, _: fault.lose_delivery(),
        lambda event: event.auto_ack,
    ),
    Failure(
        "lose-delivery",
        "get",
        "The connection dropped while {message} was on its way from {place} to the consumer.",
        lambda fault, _: fault.abort(),
        lambda event: event.auto_ack,
    ),
    Failure(
        "restart-before-delivery",
        "delivery",
        "The broker restarted before {message} from {place} had reached the consumer.",
        Fault._restart_with,
    ),
    Failure(
        "lose-ack",
        "ack",
        "The connection dropped before the broker had received the ack of {message} from {place}.",
        lambda fault, _: fault.lose_ack().abort(),
    ),
    Failure(
        "crash-before-ack",
        "ack",
        "The consumer died just before it acked {message} from {place}, and was started again.",
        lambda fault, _: fault.lose_ack().crash_consumer(),
    ),
    Failure(
        "crash-after-ack",
        "ack",
        "The consumer died just after it had acked {message} from {place}, and was started again.",
        lambda fault, _: fault.crash_consumer(),
    ),
)
FAILURE_NAMES = tuple(dict.fromkeys(each.name for each in FAILURES))


class Point(NamedTuple):
    """A failure at one event.

    Threads interleave differently in each run, so events are counted for each queue separately.
    """

    failure: Failure
    place: str
    number: int

    def __str__(self) -> str:
        return f"{self.failure.name}:{self.place}:{self.number}"
