"""One connection to a virtual host: its channels, its exclusive queues, and its outbox.

Whoever owns the connection takes what lies in the outbox, and may ask to be woken when something is
put there.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from typing import TYPE_CHECKING, ClassVar, TypeAlias

from ..errors import AMQPError, ConnectionForced
from ..events import Blocked, Cancelled, ChannelClosed, Confirmed, Returned, Unblocked
from .access import UNRESTRICTED, Access
from .channel import Channel
from .guard import Guard
from .limits import check_channel_limits
from .queues import BaseQueue, Consumer, Entry

if TYPE_CHECKING:
    from ..server.protocol import ServerConnection
    from .vhost import VHost

Event: TypeAlias = Blocked | Cancelled | ChannelClosed | Confirmed | Returned | Unblocked

_consumer = attrgetter("consumer")


class Connection:
    """One connection. Thread-safe as its channels are: calls take the broker's lock."""

    channel_type: type[Channel] = Channel
    """What `channel` makes: the test kit has one that tells what happens on it."""
    is_local: ClassVar[bool] = False
    """Whether a program publishes its own objects here, and may go on changing them."""

    def __init__(
        self,
        vhost: VHost,
        user: str = "guest",
        access: Access = UNRESTRICTED,
        served: ServerConnection | None = None,
    ) -> None:
        self.vhost = vhost
        self.user = user
        self.access = access
        self.name = ""
        """What it is called where it is told of."""
        vhost.broker.churn.connection_created += 1
        self.number = next(vhost.broker.numbers)
        self.address = f"in process {self.number}"
        """What administrators call it: both ends of its socket, if it has one."""
        self.since = vhost.now()
        """When it was opened, in milliseconds."""
        self.listed = True
        """Whether administrators see it; what they do themselves, they do by one that is not."""
        self.served = served
        """What a server knows of its client."""
        self.impersonates = False
        """Whether it may publish in other users' names."""
        self.outbox: deque[Entry | Event] = deque()
        """Deliveries and events for the client, in order."""
        self.wakes = served is not None
        """Whether its owner is woken when something is put into the outbox."""
        self.channels: list[Channel] = []
        self.opened = 0
        """How many channels have been opened so far."""
        self.exclusive: dict[str, BaseQueue] = {}
        """The queues that end with this connection."""
        self.closed = False
        self.error: AMQPError | None = None
        """Why the broker closed it, if it did."""
        self.room: int | None = None
        """Bytes of deliveries that the outbox takes before its consumers are paused, None for any
        number; whoever owns the connection gives it again with `relieve`."""
        self.congested = False
        """Whether consumers are paused because there is no room."""
        self._ending = False

    def congest(self) -> None:
        """Pause the consumers of this connection, because its outbox is full."""
        self.congested = True
        for channel in self.channels:
            for consumer in channel.consumers.values():
                if consumer.queue.keeps:
                    consumer.queue.consumers.pause(consumer)

    def relieve(self, room: int) -> None:
        """Resume the consumers: the outbox was emptied, and has room for so many bytes."""
        self.room = room
        if self.congested and not self._ending:
            self.congested = False
            for channel in list(self.channels):
                channel.resume()

    def stop_deliveries(self) -> None:
        """Pause the consumers for good: see `BrokerModel.stop_deliveries`. Under the lock."""
        self._ending = True
        self.congest()

    def ended_by(self) -> AMQPError:
        """Why the broker closed the connection."""
        return self.error or ConnectionForced("the connection was closed by the broker")

    def channel(self, number: int | None = None) -> Channel:
        """Open a new channel; without a number it gets the next one."""
        with self.vhost.guard:
            if self.closed:
                raise ConnectionForced("the connection is closed")
            check_channel_limits(self.vhost.broker, self.user)
            self.opened += 1
            channel = self.channel_type(self, self.opened if number is None else number)
            self.channels.append(channel)
            self.vhost.broker.churn.channel_created += 1
            return channel

    def send(self, event: Event) -> None:
        """Put an event into the outbox."""
        self.outbox.append(event)
        if self.wakes:
            self.wake()

    def wake(self) -> None:
        """Wake the owner. What that raises is logged: the call may be another client's."""
        try:
            self._wake_owner()
        except Exception as error:  # noqa: BLE001 -- it is told
            self.vhost.broker.failed(f"waking the client of {self.name or 'a connection'}", error)

    def _wake_owner(self) -> None:
        """A server is woken once: it sets `wakes` again when it has emptied the outbox."""
        self.wakes = False
        if self.served is not None:
            self.served.outlet.woken()

    def withdraw(self, channel: Channel, only: Consumer | None = None) -> None:
        """Take deliveries that nobody has looked at yet out of the outbox.

        Those of a channel that would have to be acked, or only those of one of its consumers.
        """
        if channel.had_consumers[0]:  # else the outbox, however long, has none
            self._take_out(
                lambda each: each.channel is channel and not each.no_ack and only in {None, each}
            )

    def take_back(self, channel: Channel, tag: str) -> list[Entry]:
        """Take what came for a consumer, and nobody has looked at, out of the outbox: in order.

        Whoever takes it has to settle it, or to put it back.
        """
        return self._take_out(lambda each: each.channel is channel and each.tag == tag)

    def take_all(self) -> list[Entry | Event]:
        """Empty the outbox, to put a part of it back. Under the lock.

        From the end, so that whoever drains the outbox at its head meanwhile, without a lock,
        loses nothing and gets the rest in order.
        """
        items: list[Entry | Event] = []
        with suppress(IndexError):
            items.extend(iter(self.outbox.pop, None))
        items.reverse()
        return items

    def _take_out(self, is_meant: Callable[[Consumer], bool]) -> list[Entry]:
        """Take the deliveries of some consumers out of the outbox."""
        items = self.take_all()
        entries = [item for item in items if isinstance(item, Entry)]
        consumers = {*map(_consumer, entries)} - {None}
        meant = {consumer for consumer in consumers if is_meant(consumer)}
        taken = [entry for entry in entries if entry.consumer in meant]
        if len(taken) < len(items):
            gone = {*map(id, taken)}
            self.outbox.extend([item for item in items if id(item) not in gone])
        return taken

    def close(self, error: AMQPError | None = None) -> None:
        """Close all channels, then delete the exclusive queues. Closing twice does nothing.

        `error` is what the client is told where the broker closes the connection by itself.

        All consumers leave before anything goes back: a message that went through each channel in
        turn would come back more often than it was delivered.
        """
        if self.vhost.broker.elsewhere:
            self.closed = True
            return
        with self.vhost.guard:
            if self.closed:
                return
            self.closed = True
            self.error = error
            channels, self.channels = self.channels, []
            left = [channel.leave() for channel in channels]
            much = sum(len(each.unacked) for each in channels) > self.vhost.most
            for channel, queues in zip(channels, left, strict=True):
                channel.give_back(queues, much)
            for queue in list(self.exclusive.values()):
                self.vhost.remove_queue(queue)
            self.vhost.connections.discard(self)
            self.vhost.broker.churn.connection_closed += 1
            if self.wakes:
                self.wake()
        self._take_out(lambda consumer: not consumer.no_ack)  # others need not wait for that

    def finish(self, go_on: Callable[[], bool]) -> None:
        """Call `go_on` until it returns False, letting other threads in between the calls.

        Only for connections whose thread may wait. This one does nothing: timers finish the work.
        """

    def leave_to_parent(self, guard: Guard) -> None:
        """In a forked child: see `BrokerModel.leave_to_parent`."""
        deque.clear(self.outbox)
        for channel in self.channels:
            channel.guard = guard
            channel.acquire, channel.release = guard.acquire, guard.release

    def _check(self) -> None:
        for channel in self.channels:
            channel._check()
        for name, queue in self.exclusive.items():
            assert self.vhost.queues.get(name) is queue, f"{name!r} is not a queue any more"
            assert queue.owner is self, f"{name!r} belongs to another connection"
