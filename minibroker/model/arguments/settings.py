"""A queue's declaration and its parsed settings."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal, cast

from ...wire.fields import Table
from .formatting import resource_label

type QueueKind = Literal["classic", "quorum", "stream"]
type Overflow = Literal["drop-head", "reject-publish", "reject-publish-dlx"]
KINDS: tuple[QueueKind, ...] = ("classic", "quorum", "stream")


@dataclass(slots=True)
class QueueSettings:
    """The parsed arguments of a queue or, after merging with policies, its effective settings.

    Treat instances as immutable: applying a policy creates a new one. None means unlimited or not
    set. Times are in milliseconds, and sizes are bytes of message bodies.
    """

    kind: QueueKind = "classic"
    message_ttl: int | None = None
    expires: int | None = None
    """How long the queue may stay unused before it is deleted. Greater than 0."""
    max_length: int | None = None
    max_length_bytes: int | None = None
    overflow: Overflow = "drop-head"
    max_priority: int | None = None
    """The highest priority of a classic priority queue, 1 to 255. 0 gives a single level."""
    single_active_consumer: bool = False
    dead_letter_exchange: str | None = None
    dead_letter_routing_key: str | None = None
    dead_letter_strategy: str = "at-most-once"
    """`at-most-once` or `at-least-once`. Quorum queues only."""
    delivery_limit: int | None = None
    """How often a quorum queue may requeue an entry. Defaults to the profile's limit."""
    consumer_timeout: int | None = None
    """The delivery acknowledgement timeout. None uses the profile's."""
    max_age: int | None = None
    """How long a stream retains its entries."""
    delayed_retry_type: str = "disabled"
    """`all`, `failed` or `returned`; any other string disables delays. Quorum queues only."""
    delayed_retry_min: int | None = None
    delayed_retry_max: int | None = None
    explicit_fields: frozenset[str] = frozenset()
    """Names of the fields that were set by an argument, which decides precedence over a policy."""

    @property
    def is_at_least_once(self) -> bool:
        """Whether at-least-once dead-lettering is requested, and its requirements are met."""
        return (
            self.dead_letter_exchange is not None
            and self.dead_letter_strategy == "at-least-once"
            and self.overflow == "reject-publish"
        )


@dataclass(slots=True, eq=False)
class QueueDeclaration:
    """The fields of `queue.declare` and the virtual host.

    Treat instances as immutable. The arguments are not copied.
    """

    name: str
    durable: bool = False
    exclusive: bool = False
    auto_delete: bool = False
    arguments: Table = field(default_factory=dict)
    vhost: str = "/"
    server_named: bool = False
    """Whether the broker generated the name because the client sent an empty one."""

    @property
    def kind(self) -> QueueKind:
        """The queue type from `x-queue-type`. Only valid after the argument was validated."""
        return cast("QueueKind", self.arguments.get("x-queue-type", "classic"))

    @property
    def survives_restart(self) -> bool:
        """Whether the queue survives a restart. An exclusive queue does not, even if durable."""
        return self.durable and not self.exclusive

    def __str__(self) -> str:
        return resource_label("queue", self.name, self.vhost)
