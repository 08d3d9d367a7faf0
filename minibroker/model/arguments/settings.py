"""What a queue was asked to be: as it was declared, and parsed."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal, TypeAlias, cast

from ...wire.fields import Table
from .texts import resource

QueueKind: TypeAlias = Literal["classic", "quorum", "stream"]
Overflow: TypeAlias = Literal["drop-head", "reject-publish", "reject-publish-dlx"]
KINDS: tuple[QueueKind, ...] = ("classic", "quorum", "stream")


@dataclass(slots=True)
class QueueSettings:
    """The arguments of a queue, parsed; once merged with policies, what applies to it.

    Unchanging: a policy makes new settings. None means without limit, or not set. Times are
    milliseconds, sizes are bytes of message bodies.
    """

    kind: QueueKind = "classic"
    message_ttl: int | None = None
    expires: int | None = None
    """How long the queue lives unused (milliseconds, over 0)."""
    max_length: int | None = None
    max_length_bytes: int | None = None
    overflow: Overflow = "drop-head"
    max_priority: int | None = None
    """The highest priority of a classic queue with priorities, 1 to 255; 0 is one level."""
    single_active_consumer: bool = False
    dead_letter_exchange: str | None = None
    dead_letter_routing_key: str | None = None
    dead_letter_strategy: str = "at-most-once"
    """`at-most-once` or `at-least-once`, quorum queues only."""
    delivery_limit: int | None = None
    """How often an entry of a quorum queue may come back; where no argument says, what the profile
    has."""
    consumer_timeout: int | None = None
    """None: what the profile has."""
    max_age: int | None = None
    """How long a stream keeps its entries."""
    delayed_retry_type: str = "disabled"
    """`all`, `failed` or `returned`; any other text: nothing waits. Quorum queues only."""
    delayed_retry_min: int | None = None
    delayed_retry_max: int | None = None
    given: frozenset[str] = frozenset()
    """Names of the fields above that an argument set, as opposed to a default: a policy asks."""


@dataclass(slots=True, eq=False)
class QueueDeclaration:
    """The fields of `queue.declare`, and where. Unchanging; the arguments are not copied."""

    name: str
    durable: bool = False
    exclusive: bool = False
    auto_delete: bool = False
    arguments: Table = field(default_factory=dict)
    vhost: str = "/"
    server_named: bool = False
    """Whether the broker made the name: the client's was empty."""

    @property
    def kind(self) -> QueueKind:
        """What `x-queue-type` says, once that was checked."""
        return cast("QueueKind", self.arguments.get("x-queue-type", "classic"))

    @property
    def lasting(self) -> bool:
        """Whether the queue outlives the broker: an exclusive one does not, durable or not."""
        return self.durable and not self.exclusive

    def __str__(self) -> str:
        return resource("queue", self.name, self.vhost)
