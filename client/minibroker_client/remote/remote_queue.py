"""A queue that lies in another system, as a queue of the broker's model."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, ClassVar

from minibroker.model.arguments import QueueDeclaration, QueueKind, QueueSettings
from minibroker.model.channel import Channel
from minibroker.model.connection import Connection
from minibroker.model.message import Message
from minibroker.model.queues import BaseQueue, Entry
from minibroker.model.queues.consumers import Consumer, Consumers
from minibroker.model.queues.entry import MarkedEntry
from minibroker.wire.lettered import Long

from .driver import Leased, Outgoing
from .levels import levels_of

if TYPE_CHECKING:
    from .remote_connection import RemoteConnection

UNLIMITED_AT_ONCE = 500
"""How many messages are leased and not looked at, at most."""
BYTES_AT_ONCE = 8 << 20
"""Their bytes together, judged by the size of the last ones. One message may have any size."""
LONG, COUNT_HOLDS = 1000, 1000
"""A queue of more messages is counted for `get` only after so many milliseconds again: a system
may have to look at each of them."""


class RemoteEntry(MarkedEntry):
    """A message that is leased."""

    __slots__ = ("behind", "deadline", "lease", "lost")

    queue: RemoteQueue

    def __init__(self, queue: RemoteQueue, lease: Leased, deadline: float) -> None:
        # Not by the bases' `__init__`, which would be two more calls for each message.
        self.queue = queue
        self.seq = queue.seq = queue.seq + 1
        self.message = lease.message
        if lease.deliveries and queue.settings.kind == "quorum":
            self.message = lease.message.with_headers({"x-delivery-count": Long(lease.deliveries)})
        self.expires = lease.expires
        self.deliveries = lease.deliveries
        self.redelivered = lease.deliveries > 0
        self.lease = lease
        self.deadline = deadline
        """When the lease ends for certain, by this process' monotonic clock."""
        self.behind = lease.left
        """How many are ready behind it, if that is known."""
        self.lost = False
        """Whether the system said that somebody else has it."""


class RemoteConsumers(Consumers):
    """Consumers of a queue that does not know what is ready: nobody is asked in vain."""

    __slots__ = ()

    def _catch_up(self) -> None:
        pass


class RemoteQueue(BaseQueue):
    """A queue whose messages lie in another system."""

    kind: ClassVar[QueueKind] = "classic"

    def __init__(
        self,
        declaration: QueueDeclaration,
        settings: QueueSettings,
        owner: Connection | None,
        remote: RemoteConnection,
    ) -> None:
        super().__init__(declaration, settings, remote.vhost, owner)
        self.remote = self.ledger = remote
        self.levels = levels_of(declaration.name, declaration.arguments, remote.driver.features)
        """What it is called in the system: for each priority, where that has none."""
        self.consumers = RemoteConsumers()
        self.waiting = self.consumers.waiting
        self.ready: deque[RemoteEntry] = deque()
        """Leased, and on the way to a consumer."""
        self._pace = 1
        """How many messages are leased at once. It doubles as long as they are taken, so that a
        consumer that stops after one message has not kept many from others."""
        self.next_sweep = 0.0
        """When `expiry` looks at its head again, by the monotonic clock."""
        self._counted = (0, 0, 0)
        """How many were ready, the `seq` then, and until when `get` goes by that."""

    # -- in

    def push(self, message: Message) -> bool:
        """Send it on its way. What the system refuses is found out when it is sent."""
        message.position = -1  # which makes a confirm wait, as for the log
        self.remote.going.append(self.outgoing(message, self.remote.vhost.delay))
        return True

    def outgoing(self, message: Message, delay: int) -> Outgoing:
        """A message as it is put into this queue, to be held for so many milliseconds."""
        ttl, own = message.ttl, self.settings.message_ttl
        if own is not None and (ttl is None or own < ttl):
            ttl = own
        expires = None if ttl is None else self.vhost.now() + delay + ttl
        priority = message.properties.priority
        level = self.levels[min(priority, len(self.levels) - 1)] if priority else self.name
        return Outgoing(level, message, expires, delay)

    # -- out

    def drop_if_overdue(self, entry: RemoteEntry) -> bool:
        """Dead-letter a message that has expired or was delivered too often; whether it was."""
        limit = self.settings.delivery_limit
        if entry.expires is not None and entry.expires <= self.vhost.now():
            self.drop(entry, "expired")
        elif limit is not None and entry.deliveries > limit:
            self.drop(entry, "delivery_limit")
        else:
            return False
        return True

    @property
    def demand(self) -> int:
        """How many messages its consumers would take now."""
        most = self._pace - len(self.ready)
        wanted = -len(self.ready)
        shared: dict[Channel, int] = {}
        for consumer in self.waiting:
            channel = consumer.channel
            limit = channel.shared.most
            if limit is None or not consumer.shares:
                wanted += min(consumer.credit, UNLIMITED_AT_ONCE)
                continue
            left = shared.setdefault(channel, limit - channel.shared.held)
            some = min(consumer.credit, left)
            shared[channel] -= some
            wanted += some
        return min(wanted, most)

    def arrived(self, entries: list[RemoteEntry]) -> None:
        """Deal what was leased to the consumers; it goes back if they have all left meanwhile."""
        self.ready += [entry for entry in entries if not self.drop_if_overdue(entry)]
        self.pump()
        self.speed_up([len(entry.message.body) for entry in entries])
        self._release_if_unused()

    def speed_up(self, sizes: list[int]) -> None:
        """What was leased was dealt: lease more the next time, as far as there is room for that.

        `sizes` are the bytes of their bodies.
        """
        fitting = BYTES_AT_ONCE * len(sizes) // max(sum(sizes), 1)
        self._pace = max(1, min(2 * self._pace, UNLIMITED_AT_ONCE, fitting))

    def pump(self, resumed: Consumer | None = None) -> None:
        """Deal what was leased to waiting consumers, in turn."""
        if resumed is not None:
            self.consumers.admit((resumed,))
        while self.ready and self.waiting:
            self.deal(self.ready.popleft())

    def get(self) -> RemoteEntry | None:
        """Lease one message for `basic.get`."""
        while (entry := self._take_one()) is not None:
            if not self.drop_if_overdue(entry):
                return entry
        return None

    def _take_one(self) -> RemoteEntry | None:
        if self.remote.getting is not None:
            return self.remote.getting.take(self)
        return next(iter(self.remote.take(self, 1)), None)

    # -- back

    def requeue(self, entries: list[Entry], cause: str) -> None:
        """Give them back to the system, in their order."""
        self.remote.return_later(entries)
        self.pump()

    def original(self, entry: Entry) -> Message:
        """The message as it was published, without the count that delivering it added."""
        assert isinstance(entry, RemoteEntry)
        return entry.lease.message

    def lose(self, consumer: Consumer) -> None:
        """A consumer leaves; after the last one nothing is kept for anybody."""
        super().lose(consumer)
        self._pace = 1
        self._release_if_unused()

    def _release_if_unused(self) -> None:
        if not self.consumers.all:
            self.remote.return_later(self.ready)
            self.ready.clear()

    def purge(self) -> int:
        """Remove what is ready."""
        self._counted = (0, 0, 0)
        return self._ask(self.remote.driver.purge)

    @property
    def message_count(self) -> int:
        """How many messages are ready, as far as the system knows."""
        return self._ask(self.remote.driver.size)

    def _ask(self, count: Callable[[str], int]) -> int:
        if not self.deleted:
            self.remote.flush()  # which may find that it is
        if self.deleted:
            return 0
        return sum(self.remote.ask(count, level) for level in self.levels)

    @property
    def passed(self) -> int:
        """Not counted: to know it the system would have to be asked."""
        return 0

    def count_behind(self, entry: Entry) -> int:
        """How many are ready behind an entry of `get`: the system may have said so with it."""
        assert isinstance(entry, RemoteEntry)
        if entry.behind is not None:
            return entry.behind
        count, seq, until = self._counted
        count -= self.seq - seq
        if count <= LONG or self.vhost.now() >= until:
            count = self.message_count
            self._counted = count, self.seq, self.vhost.now() + COUNT_HOLDS
        return count
