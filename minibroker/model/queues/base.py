"""What every kind of queue is: a name, its consumers, and the hand-over of an entry."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar

from ..arguments import QueueDeclaration, QueueKind, QueueSettings
from ..message import Message
from ..timers import Timer
from .consumers import NOBODY, Consumer, Consumers
from .entry import Entry
from .ledgers import Ledger, both

if TYPE_CHECKING:
    from ...storage.journal.places import QueuePlace
    from ..connection import Connection
    from ..vhost import VHost

DELIVERY_BYTES = 200
"""What a delivery counts besides its body where the outbox of a connection is bounded."""


@dataclass(slots=True, eq=False, repr=False)
class BaseQueue(ABC):
    """A queue of any kind; by itself it keeps nothing.

    Not thread-safe: the broker's lock is held around every call.
    """

    kind: ClassVar[QueueKind]
    """The value of `x-queue-type` that makes one."""
    keeps: ClassVar[bool] = True
    """Whether an entry that no consumer can take stays where it is."""
    keeps_places: ClassVar[bool] = False
    """Whether a consumer that has credit again in time keeps its place in the turn."""

    declaration: QueueDeclaration
    settings: QueueSettings
    """The settings in force: those of the arguments, merged with the policies that apply."""
    vhost: VHost
    owner: Connection | None = None
    """The connection that an exclusive queue belongs to."""
    place: QueuePlace[Any] | None = None
    """Where the queue keeps what has to outlive the process."""

    name: str = field(init=False)
    lasting: bool = field(init=False)
    """Whether it outlives the broker."""
    declared: QueueSettings = field(init=False)
    """The settings of the arguments alone."""
    ledger: Ledger | None = field(init=False)
    consumers: Consumers = NOBODY  # of many queues for good
    waiting: deque[Consumer] = field(init=False)
    """The consumers that can take an entry now, next one first."""
    deleted: bool = False
    expiry: Timer | None = None
    """When the unused queue goes, by `x-expires`."""
    expiring: bool = False
    """Whether an entry with an expiry entered since the queue was last empty."""

    seq: int = 0
    """The number of the last entry."""
    before: int = 0
    """The number of the last entry when the queue was made."""
    emptied: int = 0
    """How many entries there had been when nobody was left who could take one."""
    # Counts that only grow, as few as there can be: the others follow from them.
    handed: int = 0
    """Deliveries that had to be settled."""
    acked: int = 0
    came_back: int = 0
    """Those that were not acked, but requeued, rejected or lost."""
    requeued: int = 0
    """Those of them that went back to their places."""
    gets: int = 0
    """Deliveries that `get` took, and those of them that needed no ack."""
    gets_unacked: int = 0
    gets_in_vain: int = 0
    discarded: int = 0
    """Entries that left without a delivery, or were rejected; less those that the queue had when
    it was made."""

    def __post_init__(self) -> None:
        self.name = self.declaration.name
        self.lasting = self.declaration.lasting
        self.declared = self.settings
        self.waiting = self.consumers.waiting
        self.ledger = self.vhost.ledger
        if self.place is not None:
            self.place.queue = self
            self.ledger = both(self.ledger, self.place)
        if self.settings.expires is not None:
            self.touch()

    @property
    def unacked(self) -> int:
        """How many entries consumers hold."""
        return self.handed - self.acked - self.came_back

    @property
    def count_returned(self) -> int:
        """How many ready entries had been handed out before."""
        return 0

    @property
    def entered(self) -> int:
        """How many entries came in."""
        return self.seq - self.before

    @property
    def passed(self) -> int:
        """How many deliveries were settled at once: what is neither here nor left another way."""
        return self.entered - self.message_count - self.unacked - self.acked - self.discarded

    # -- what each kind does its own way

    @abstractmethod
    def push(self, message: Message) -> bool:
        """Take a message in. False: refused, the publisher gets a nack."""

    def refuses(self, message: Message) -> bool:
        """Whether `push` would refuse a message just now."""
        return False

    def pump(self, resumed: Consumer | None = None) -> None:  # noqa: B027 -- nothing is ready
        """Deal ready entries, in order, to waiting consumers, in turn.

        `resumed` is a consumer of the queue that was paused and has credit again.
        """

    def go_on(self) -> bool:
        """Do some of what was left to do, to serve others first; whether there is more."""
        return False

    @property
    def is_late(self) -> bool:
        """Whether the head may have expired."""
        return False

    def expire_head(self) -> bool:
        """Drop what is due at the head, without waiting for its deadline to be noticed.

        Whether there may be more of it.
        """
        return False

    def get(self) -> Entry | None:
        """Take the head for `basic.get`, None when nothing is ready."""
        return None

    def requeue(self, entries: list[Entry], cause: str) -> None:  # noqa: B027 -- as above
        """Return entries that were handed out to their original places.

        `cause` is `nack`, `reject`, `recover`, `lost` (the channel ended) or `unseen` (it lay in
        this process, and no application had it).
        """

    def purge(self) -> int:
        """Remove what is ready, without dead-lettering it; how many entries that was."""
        return 0

    def withdraw(self, entry: Entry) -> Entry | None:
        """Take out an entry that never left, wherever it is; None if it is not there any more.

        Whoever takes it settles what is returned: its page may have been loaded since it was seen.
        """
        return None

    def page_out(self, written: int) -> bool:
        """Hold only the head of the backlog; all before the position `written` can be read.

        Whether there is more of it to do, which others need not wait for.
        """
        return False

    @property
    def timed(self) -> bool:
        """Whether an entry expires, is due, or has an age."""
        return False

    def bring_forward(  # noqa: B027 -- most queues keep nothing over a restart
        self, position: int, milliseconds: int
    ) -> None:
        """What the log had before a position is due so much earlier than was thought."""

    @property
    def message_count(self) -> int:
        """How many entries are ready."""
        return 0

    def count_behind(self, entry: Entry) -> int:
        """How many are ready, now that `get` has brought this one."""
        return self.message_count

    def limit_changed(self) -> None:  # noqa: B027 -- only classic queues ask for that
        """A channel that consumes has another limit for all its consumers, or none any more."""

    def reconfigure(self, settings: QueueSettings) -> None:  # noqa: B027 -- as above
        """A policy changed what applies to the queue."""

    # -- settling

    def settle(self, entry: Entry) -> None:
        """An entry that was handed out is done with."""
        if self.ledger is not None:
            self.ledger.left(entry)

    def drop(self, entry: Entry, reason: str) -> None:
        """Dead-letter an entry that has left its place, if there is a dead-letter exchange."""
        self.discarded += 1
        if self.vhost.watcher is not None:
            self.vhost.watcher.given_up(entry, reason)
        self.settle(entry)
        if self.settings.dead_letter_exchange is not None:
            self.vhost.dead_letters.send(self, self.original(entry), reason)
        else:
            self.vhost.deaths[self.kind, reason, None] += 1

    def original(self, entry: Entry) -> Message:
        """The message of an entry as it was published, without what delivering it added."""
        return entry.message

    # -- consumers

    def deal(self, entry: Entry) -> None:
        """Hand an entry to the consumer whose turn it is."""
        waiting = self.waiting
        consumer = waiting[0]
        channel = consumer.channel
        entry.consumer = consumer
        channel.last_tag = entry.tag = tag = channel.last_tag + 1
        if consumer.no_ack:
            if self.ledger is not None:
                self.ledger.left(entry)
        else:
            if self.ledger is not None:
                self.ledger.handed(entry)
            channel.unacked[tag] = entry
            self.handed += 1
            consumer.credit -= 1
        if self.consumers.several:
            self.consumers.served(consumer)
        elif not consumer.credit:
            waiting.popleft()
            consumer.paused = True
            self.emptied = self.seq
        if channel.watches and not consumer.no_ack:
            channel.delivered(entry)
        connection = channel.connection
        connection.outbox.append(entry)
        if connection.room is not None:
            connection.room -= len(entry.message.body) + DELIVERY_BYTES
            if connection.room < 0 and not connection.congested:
                connection.congest()
        if connection.wakes:
            connection.wake()

    def subscribe(self, consumer: Consumer) -> None:
        """A new consumer, checked and ready to be served."""
        if self.consumers is NOBODY:
            one_at_a_time = self.settings.single_active_consumer
            self.consumers = Consumers(one_at_a_time, self.keeps_places)
            self.waiting = self.consumers.waiting
        self.consumers.add(consumer)
        if consumer.shares and consumer.channel.shared.most is not None:
            self.limit_changed()
        self.touch()
        self.pump()

    def unsubscribe(self, consumer: Consumer) -> None:
        """A consumer leaves; what it holds unacked stays so."""
        self.lose(consumer)
        if not self.deleted:
            self.pump()

    def lose(self, consumer: Consumer) -> None:
        """A consumer leaves. Nothing is dealt yet: what it holds may come back first."""
        before = len(self.consumers)
        self.consumers.remove(consumer)
        if before and not self.consumers.all and self.declaration.auto_delete:
            self.vhost.remove_queue(self)
            return
        self.touch()

    # -- life and death

    def touch(self) -> None:
        """The queue was used: its `x-expires` begins anew.

        It runs while there is no consumer; declaring and `basic.get` count as use, publishing
        does not (RabbitMQ documentation, "Queue TTL").
        """
        if self.settings.expires is None or self.consumers.all or self.deleted:
            if self.expiry is not None:
                self.expiry.clear()
            return
        if self.expiry is None:
            self.expiry = self.vhost.timers.new(lambda _: self.vhost.remove_queue(self))
        self.expiry.set(self.vhost.now() + self.settings.expires)

    def delete(self) -> list[Consumer]:
        """The queue is gone, with all that it holds; returns the consumers it had."""
        self.deleted = True
        self.touch()
        self.purge()
        return self.consumers.clear()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"

    def _check(self) -> None:
        self.consumers._check()
        assert self.waiting is self.consumers.waiting
        assert self.unacked >= 0, f"{self.unacked} unacked"
