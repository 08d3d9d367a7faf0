"""What a snapshot is made of.

Everything that never changes is shared with the broker it comes from: messages, declarations,
settings, arguments, policies, permissions. No queue, exchange or entry is in here, so that a
snapshot does not keep a broker alive.

Exchanges and queues are numbered across all virtual hosts, in the order in which they are made. All
times are milliseconds from the moment at which the snapshot was taken, and may be below 0.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import NamedTuple

from ...model.arguments import QueueDeclaration, QueueSettings
from ...model.exchanges import ExchangeDeclaration
from ...model.limits import Limits
from ...model.message import Message
from ...model.parameters import Parameters
from ...model.policy import PolicySet
from ...model.profile import Profile
from ...model.users import User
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


@dataclass(slots=True, eq=False)
class ExchangeImage:
    """An exchange that is not predeclared, or what is special about one that is."""

    declaration: ExchangeDeclaration
    predeclared: bool
    alternate: str | None
    """The alternate exchange in force."""


@dataclass(slots=True, eq=False)
class QueueImage:
    """A queue with its ready entries."""

    declaration: QueueDeclaration
    declared: QueueSettings
    """The settings of the arguments alone."""
    settings: QueueSettings
    """The settings in force."""
    number: int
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


class BindingImage(NamedTuple):
    """A binding, by the numbers of its ends."""

    source: int
    to_queue: bool
    destination: int
    routing_key: str
    arguments: Table


@dataclass(slots=True, eq=False)
class VHostImage:
    """A virtual host."""

    name: str
    limits: Limits
    policies: PolicySet
    exchanges: list[ExchangeImage]
    queues: list[QueueImage]
    bindings: list[BindingImage]
    """Those of each exchange in their order."""


class Due(Enum):
    """What falls due."""

    HEAD = auto()
    """A queue looks whether its head expires."""
    UNUSED = auto()
    """A queue was not used for too long."""
    RETRY = auto()
    """An entry that came back is ready again; `what` is its row."""
    RELEASE = auto()
    """An exchange lets go of what it holds; `what` is that."""


class Deadline(NamedTuple):
    """Something that falls due, at a queue or an exchange of this number."""

    due: Due
    number: int
    when: int
    what: Row | HeldMessages | None = None


class ReturnedEntries(NamedTuple):
    """What comes back to a queue when the connections are gone; nothing, if only consumers left."""

    number: int
    rows: list[Row]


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
    left: list[int]
    """Queues that expire unused from now on, as their consumers are gone."""
    returned: list[ReturnedEntries]
    """In the order in which it happens."""

    def emptied(self) -> Snapshot:
        """Only what an administrator has set up: virtual hosts, users, limits and policies."""
        vhosts = []
        for vhost in self.vhosts:
            exchanges = [each for each in vhost.exchanges if each.predeclared]
            vhosts.append(replace(vhost, exchanges=exchanges, queues=[], bindings=[]))
        return replace(self, vhosts=vhosts, deadlines=[], left=[], returned=[])

    def __repr__(self) -> str:
        queues = sum(len(vhost.queues) for vhost in self.vhosts)
        return f"<Snapshot of {len(self.vhosts)} virtual hosts with {queues} queues>"
