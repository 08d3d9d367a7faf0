"""Prefetched messages, each of which is either handed to the application or requeued."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Protocol, TypeVar

from ..transport.base import Delivery, own_tag
from ..transport.steps import TRANSPORT_ERRORS, ChannelIO, SocketChannel, resolve


class BufferedMessage(Protocol):
    """A received message, such as a `ReceivedMessage`."""

    @property
    def acknowledged(self) -> bool:
        """Whether the message is settled, as it always is in auto-ack mode."""
        ...

    @property
    def _delivery(self) -> Delivery: ...


M = TypeVar("M", bound=BufferedMessage)


class DeliveryBuffer(deque[M]):
    """A consumer's prefetched messages, in delivery order. Not thread-safe.

    `append` adds a message and `popleft` hands one to the application. Every other unacked message
    leaves through `requeue`, or through `discard_unacked` if the broker has requeued it already.
    Auto-ack messages exist nowhere else, so they stay in the buffer until they are read.
    """

    __slots__ = ("_held", "source")

    def __init__(self, messages: Iterable[M] = ()) -> None:
        super().__init__(messages)
        self.source: ChannelIO | None = None
        """The transport channel that was last passed to `discard_stale`."""
        self._held: list[Delivery] = []

    def hold(self, delivery: Delivery) -> None:
        """Keep a delivery that the application will never read, until `requeue` is called."""
        self._held.append(delivery)

    def discard_stale(self, channel: ChannelIO) -> None:
        """Discard the unacked messages unless they arrived on `channel` and it is still open."""
        if self and (channel is not self.source or channel.closed):
            self.discard_unacked()
        self.source = channel

    def discard_unacked(self) -> None:
        """Discard the unacked messages, because the broker requeued them with their channel."""
        self._take_unacked(lambda _: True)

    def discard_settled(self, socket: SocketChannel) -> None:
        """Discard the messages that a `basic.recover` on `socket` has requeued."""
        self._take_unacked(lambda each: not socket.unsettled([each.tag]))

    async def requeue(self, channel: ChannelIO, consumer_tag: str | None = None) -> list[int]:
        """Requeue unread messages in their original order, and return their delivery tags.

        Args:
            channel: The transport channel on which the messages arrived.
            consumer_tag: Requeue only the messages of this consumer.
        """

        def is_selected(delivery: Delivery) -> bool:
            consumer = delivery.consumer
            return (
                consumer_tag is None
                or consumer is None
                or own_tag(consumer.tag) == own_tag(consumer_tag)
            )

        deliveries = sorted(self._take_unacked(is_selected), key=attrgetter("tag"))
        try:
            await _requeue(channel, deliveries)
        except TRANSPORT_ERRORS:
            if not channel.closed:  # otherwise the broker has requeued them
                raise
        return [each.tag for each in deliveries]

    def _take_unacked(self, is_selected: Callable[[Delivery], bool]) -> list[Delivery]:
        held = self._held
        taken = [each for each in held if is_selected(each)]
        self._held = [each for each in held if not is_selected(each)]
        for _ in range(len(self)):
            message = self.popleft()
            if message.acknowledged or not is_selected(message._delivery):
                self.append(message)
            else:
                taken.append(message._delivery)
        self._on_removed()
        return taken

    def _on_removed(self) -> None:
        """Run after messages were requeued or discarded. A subclass can resume reading here."""


async def _requeue(channel: ChannelIO, deliveries: list[Delivery]) -> None:
    tags, socket = [each.tag for each in deliveries], channel.socket_channel
    if not (tags and socket is not None and socket.may_refuse_nack(deliveries[0])):
        # Call it even without tags, because a backend defers other requeues until then.
        await resolve(channel.requeue_unseen(tags))
    elif socket.has_stream_offset(deliveries[0]):
        for tag in socket.unsettled(tags):  # an ack does not remove a message from a stream
            channel.ack(tag)
    # Otherwise the queue may not be a stream, so they stay unacked until the channel closes.
