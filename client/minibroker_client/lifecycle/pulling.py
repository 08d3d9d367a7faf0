"""The rules for readers without a prefetch limit: `SimpleQueue`, `drain_consumer` and iterators.

Such a reader takes one message at a time. A prefetched message is unavailable to other readers, and
requeuing it counts toward its queue's delivery limit, which a client cannot discover: a policy or
the default queue type may have set it. "Reading without a prefetch limit" in docs/design/client.md
has the alternatives.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from minibroker.common.signals import suppress_errors
from minibroker.jobs.features import STAND_IN, features_of
from minibroker.wire.amqp.spec import BasicQos, QueueDeclare
from minibroker.wire.properties import PSEUDO_QUEUE

from ..exceptions import PrefetchRequired
from ..transport.base import SHARED_BUFFER
from ..transport.steps import TRANSPORT_ERRORS
from .declarations import SINGLE_ACTIVE, SideChannel

if TYPE_CHECKING:
    from .channel import ChannelLifecycle
    from .consumers import Prefetch
    from .deliveries import BufferedMessage

ONE_AT_A_TIME = (BasicQos(0, 1, False),)
STALL_INTERVAL = 0.5
"""Seconds after which a waiting reader checks for ready messages, and then waits for one more."""


def has_limit(prefetch: Prefetch) -> bool:
    """Return whether the application has set a prefetch limit."""
    return any(each.prefetch_count for each in prefetch)


def is_test_broker(server_properties: Mapping[str, Any]) -> bool:
    """Return whether a reader must keep its consumer, so that `settle` can wait for the reader."""
    return STAND_IN in features_of(server_properties)


def is_private(queue: QueueDeclare) -> bool:
    """Return whether only the declaring connection can read a queue."""
    return queue.exclusive and SHARED_BUFFER not in queue.arguments


def is_prefetching_harmless(name: str, queue: QueueDeclare | None, exclusive: bool = False) -> bool:
    """Return whether no other reader could get a prefetched message, and no requeue is counted.

    Args:
        name: The queue name.
        queue: The queue's declaration, if it is known.
        exclusive: Whether the consumer is exclusive.
    """
    if queue is None:
        return name == PSEUDO_QUEUE
    kind = queue.arguments.get("x-queue-type")
    is_classic = kind == "classic" or queue.auto_delete or not queue.durable
    is_alone = is_classic and is_only_reader(queue, exclusive)
    return is_private(queue) or kind == "stream" or is_alone


def is_only_reader(queue: QueueDeclare | None, exclusive: bool = False) -> bool:
    """Return whether a queue is known to deliver to only one consumer."""
    return exclusive or (queue is not None and bool(queue.arguments.get(SINGLE_ACTIVE)))


async def has_ready_messages(channel: ChannelLifecycle, queue: str) -> bool:
    """Return whether a queue is known to have messages that it has not delivered."""
    with suppress_errors(*TRANSPORT_ERRORS):
        async with SideChannel(channel.source) as side:
            return bool((await side.call(QueueDeclare(queue, passive=True))).message_count)
    return False


def stall_error(queue: str) -> PrefetchRequired:
    """Build the error for a reader that waits beside ready messages."""
    return PrefetchRequired(
        f"queue {queue!r} delivers no further message to its single active or exclusive consumer "
        "until the previous one is settled. To hold several messages, call qos on the channel "
        "before the first read, with their number as prefetch_count"
    )


class SingleConsumers:
    """The consumers, each with a prefetch limit of 1, that a reader has on one queue.

    There is usually one. It delivers nothing while its message is unacked, so a reader that is
    asked for another message adds a second consumer. After the next delivery, only the consumer
    that made it is kept. The queue is therefore never without a consumer, and a single active
    consumer keeps its place. Its second consumer receives nothing, however: see `may_stall`.
    """

    def __init__(self) -> None:
        self.tags: list[str] = []
        self._delivered: dict[str, BufferedMessage | None] = {}
        """Each consumer's latest message, which is `None` if it could not be decoded."""
        self._latest = ""
        """The tag of the consumer that has delivered last, until `take_surplus` is called."""

    def record(self, tag: str, message: BufferedMessage | None) -> None:
        """Record a delivery."""
        self._delivered[tag], self._latest = message, tag

    def forget_deliveries(self) -> None:
        """Record that the broker has requeued all unacked messages."""
        self._delivered.clear()

    def can_deliver(self, channel: ChannelLifecycle) -> bool:
        """Return whether a consumer is certain to be below its prefetch limit."""
        consumers = channel.consumers
        for tag in self.tags:
            if tag not in consumers or tag in consumers.paused:
                continue
            if tag not in self._delivered:
                return True
            message = self._delivered[tag]
            # In a transaction, an ack takes effect only with the commit.
            if message is not None and message.acknowledged and not channel.transaction.enabled:
                return True
        return False

    def may_stall(self, channel: ChannelLifecycle, queue: str, exclusive: bool = False) -> bool:
        """Return whether an unsettled message may keep the queue from delivering the next one.

        A queue that the connection has not declared may have a single active consumer too.
        """
        if not any(_is_held(channel, each) for each in self._delivered.values()):
            return False
        declared = channel.declaration_of(queue)
        return is_only_reader(declared, exclusive) or (declared is None and not channel.is_backend)

    def take_surplus(self) -> list[str]:
        """Remove and return the tags of the consumers that a delivery has made unnecessary."""
        latest, self._latest = self._latest, ""
        if len(self.tags) == 1 or latest not in self.tags:
            return []
        surplus = [tag for tag in self.tags if tag != latest]
        self.tags, self._delivered = [latest], {latest: self._delivered.get(latest)}
        return surplus

    def take_all(self) -> list[str]:
        """Remove and return the tags of all consumers."""
        tags, self.tags = self.tags, []
        self._delivered.clear()
        return tags


def _is_held(channel: ChannelLifecycle, message: BufferedMessage | None) -> bool:
    if message is None or (message.acknowledged and not channel.transaction.enabled):
        return False
    return channel.holds(message._delivery)
