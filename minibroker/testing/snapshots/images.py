"""What a snapshot is made of.

Everything that never changes is shared with the broker it comes from: messages, declarations,
settings, arguments, policies, permissions. No queue, exchange or entry is in here, so that a
snapshot does not keep a broker alive.

All times are milliseconds from the moment at which the snapshot was taken, and may be below 0.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple, TypeAlias

from ...model.arguments import QueueDeclaration, QueueSettings
from ...model.exchanges import ExchangeDeclaration
from ...model.limits import Limits
from ...model.message import Message
from ...model.parameters import Parameters
from ...model.policy import PolicySet
from ...model.profile import Profile
from ...model.users import User
from ...model.vhost import PREDECLARED
from ...wire.fields import Table


class Row(NamedTuple):
    """An entry of a queue."""

    message: Message
    """As it was published, without what delivering it added."""
    seq: int
    time: int | None
    """When it expires; of a stream when it was published."""
    redelivered: bool
    deliveries: int
    """How often it came back, where the queue counts that."""
    acquired: int


class HeldMessages(NamedTuple):
    """What an exchange holds."""

    rows: list[tuple[int, int, Message]]
    """Due time, arrival and message of each."""
    arrivals: int
    """The number of the last one that ever arrived."""


Due: TypeAlias = Literal["head", "unused"] | Row | HeldMessages
"""A queue looks whether its head expires; it was not used for too long; an entry that came back is
ready again; an exchange lets go of what it holds."""


@dataclass(slots=True, eq=False)
class ExchangeImage:
    """An exchange, with the bindings that it is the source of."""

    declaration: ExchangeDeclaration
    alternate: str | None
    """The alternate exchange in force."""
    bindings: list[tuple[QueueImage | ExchangeImage, str, Table]] = field(default_factory=list)
    """Destination, routing key and arguments of each, in their order."""


@dataclass(slots=True, eq=False)
class QueueImage:
    """A queue with its ready entries."""

    declaration: QueueDeclaration
    declared: QueueSettings
    """The settings of the arguments alone."""
    settings: QueueSettings
    """The settings in force."""
    seq: int
    """The number of the last entry."""
    levels: dict[int, list[Row]] = field(default_factory=dict)
    """What never came back, by the priority of `Ready.level_of`, oldest first."""
    came_back: list[Row] = field(default_factory=list)
    expiring: bool = False
    turn: int = 0
    """Of a queue with two levels: where it is in its turns."""
    next_offset: int = 0
    """Of a stream."""


@dataclass(slots=True, eq=False)
class VHostImage:
    """A virtual host."""

    name: str
    limits: Limits
    policies: PolicySet
    exchanges: list[ExchangeImage]
    queues: list[QueueImage]


class Deadline(NamedTuple):
    """Something that falls due at a queue or an exchange."""

    where: QueueImage | ExchangeImage
    when: int
    what: Due


@dataclass(slots=True, eq=False)
class Snapshot:
    """All that a broker held at one moment, but its connections and what ends with them.

    Never changes; `apply` gives it to any number of brokers, in any thread.
    """

    profile: Profile
    time: int
    """When it was taken: milliseconds since the epoch, of that broker's clock."""
    limits: Limits
    parameters: Parameters
    users: dict[str, User]
    vhosts: list[VHostImage]
    deadlines: list[Deadline]
    """In the order in which they fall due, those of one time in the order of their setting."""
    left: list[QueueImage]
    """Queues that expire unused from now on, as their consumers are gone."""
    returned: list[tuple[QueueImage, list[Row]]]
    """What comes back to queues when the connections are gone, in the order in which it happens;
    nothing to one that only loses consumers."""

    def emptied(self) -> Snapshot:
        """Only what an administrator has set up: virtual hosts, users, limits and policies."""
        vhosts = []
        for vhost in self.vhosts:
            exchanges = [
                replace(each, bindings=[])
                for each in vhost.exchanges
                if each.declaration.name in {"", *PREDECLARED}
            ]
            vhosts.append(replace(vhost, exchanges=exchanges, queues=[]))
        return replace(self, vhosts=vhosts, deadlines=[], left=[], returned=[])

    def __repr__(self) -> str:
        queues = sum(len(vhost.queues) for vhost in self.vhosts)
        return f"<Snapshot of {len(self.vhosts)} virtual hosts with {queues} queues>"
