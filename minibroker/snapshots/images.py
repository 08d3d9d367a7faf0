"""The data structures of a snapshot.

Immutable objects are shared with the source broker: messages, declarations, settings, arguments,
policies and permissions. A snapshot contains no queue, exchange or entry objects, so it does not
keep the broker alive.

All times are in milliseconds relative to the moment of the snapshot, and may be negative.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple

from ..model.arguments import QueueDeclaration, QueueSettings
from ..model.exchanges import ExchangeDeclaration
from ..model.limits import Limits
from ..model.message import Message
from ..model.parameters import Parameters
from ..model.policy import PolicySet
from ..model.profile import Profile
from ..model.queues.held import Resource
from ..model.users import User
from ..model.vhost import PREDECLARED
from ..wire.fields import Table


class Row(NamedTuple):
    """The image of a queue entry."""

    message: Message
    """The message as it was published, without headers added on delivery."""
    seq: int
    time: int | None
    """The expiration time or, in a stream, the publish time."""
    redelivered: bool
    deliveries: int
    """The number of redeliveries, if the queue counts them."""
    acquired: int


class HeldMessages(NamedTuple):
    """The messages held by a delayed-message exchange."""

    rows: list[tuple[int, int, Message]]
    """The due time, arrival number and message of each."""
    arrivals: int
    """The arrival number of the most recent message that the exchange received."""


type Due = Literal["head", "unused"] | Row | HeldMessages
"""The event at a deadline.

- "head": A queue checks whether its first message has expired.
- "unused": An unused queue expires.
- `Row`: A requeued entry becomes ready again after its delay.
- `HeldMessages`: An exchange releases its delayed messages.
"""


@dataclass(slots=True, eq=False)
class ExchangeImage:
    """The image of an exchange, including the bindings for which it is the source."""

    declaration: ExchangeDeclaration
    alternate: str | None
    """The effective alternate exchange."""
    bindings: list[tuple[QueueImage | ExchangeImage, str, Table]] = field(default_factory=list)
    """The destination, routing key and arguments of each binding, in order."""


@dataclass(slots=True, eq=False)
class QueueImage:
    """The image of a queue, including its ready entries."""

    declaration: QueueDeclaration
    declared: QueueSettings
    """The settings from the queue's arguments alone."""
    settings: QueueSettings
    """The effective settings, with policies applied."""
    seq: int
    """The sequence number of the most recent entry."""
    levels: dict[int, list[Row]] = field(default_factory=dict)
    """The entries that were never requeued, by priority level, oldest first."""
    requeued: list[Row] = field(default_factory=list)
    held: list[tuple[Row, str, tuple[Resource, ...]]] = field(default_factory=list)
    """The held dead letters, each with its reason and the targets that have accepted it."""
    expiring: bool = False
    turn: int = 0
    """For a queue with two priority levels: its position in the cycle between them."""
    next_offset: int = 0
    """For a stream: the offset of the next message."""


@dataclass(slots=True, eq=False)
class VHostImage:
    """The image of a virtual host."""

    name: str
    limits: Limits
    policies: PolicySet
    exchanges: list[ExchangeImage]
    queues: list[QueueImage]


class Deadline(NamedTuple):
    """A pending timer of a queue or exchange."""

    owner: QueueImage | ExchangeImage
    when: int
    due: Due


@dataclass(slots=True, eq=False)
class Snapshot:
    """A broker's state at one moment, without connections and the objects that depend on them.

    A snapshot is never modified, so `apply` can load it into any number of brokers from any thread.
    """

    profile: Profile
    time: int
    """When the snapshot was taken, in milliseconds since the epoch on the source broker's clock."""
    limits: Limits
    parameters: Parameters
    users: dict[str, User]
    vhosts: list[VHostImage]
    deadlines: list[Deadline]
    """The pending timers, sorted by due time and then by the order in which they were set."""
    abandoned: list[QueueImage]
    """The queues whose `x-expires` period starts now, because their consumers are gone."""
    requeued: list[tuple[QueueImage, list[Row]]]
    """The entries that lost connections requeue, by queue and in order. The list of entries is
    empty for a queue that only loses a consumer.
    """

    def emptied(self) -> Snapshot:
        """Return a copy with only virtual hosts, users, limits and policies."""
        vhosts = []
        for vhost in self.vhosts:
            exchanges = [
                replace(each, bindings=[])
                for each in vhost.exchanges
                if each.declaration.name in {"", *PREDECLARED}
            ]
            vhosts.append(replace(vhost, exchanges=exchanges, queues=[]))
        return replace(self, vhosts=vhosts, deadlines=[], abandoned=[], requeued=[])

    def __repr__(self) -> str:
        queues = sum(len(vhost.queues) for vhost in self.vhosts)
        return f"<Snapshot of {len(self.vhosts)} virtual hosts with {queues} queues>"
