"""The interfaces through which the model reports every step of every message.

`minibroker.history` implements them. All methods are called with the broker lock held.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from ..errors import AMQPError
    from .channel import Channel
    from .message import Message
    from .queues import BaseQueue, Entry
    from .settlement import Settlement

type PublishObserver = Callable[[Message, tuple[BaseQueue, ...], bool], None]
"""Receives a published message, the queues that it is about to enter, and its `mandatory` flag."""


class QueueObserver(Protocol):
    """The observer of one queue."""

    def on_enqueue(self, entry: Entry) -> None:
        """Handle a new entry for the message that was last published, moved or dead-lettered."""

    def on_overflow_reject(self, message: Message) -> None:
        """Handle a message that the queue rejected because it is full."""

    def on_deliver(self, entry: Entry) -> None:
        """Handle a delivery to a consumer."""

    def on_get(self, entry: Entry, channel: Channel, no_ack: bool) -> None:
        """Handle a delivery by `basic.get`."""

    def on_ack(self, entry: Entry, channel: Channel) -> None:
        """Handle a single ack."""

    def on_settle(self, entries: list[Entry], channel: Channel, settlement: Settlement) -> None:
        """Handle the entries of this queue in a settlement, before they are requeued or dropped."""

    def on_replace(self, entry: Entry, new: Entry) -> None:
        """Handle an entry that continues under another sequence number."""

    def on_drop(self, entry: Entry, reason: str) -> None:
        """Handle an entry that is about to be dropped or dead-lettered for an `x-death` reason."""

    def on_hold(self, entry: Entry, reason: str, cause: str) -> None:
        """Handle a dead letter that stays in the queue for now. Called instead of `on_drop`."""

    def on_held_release(self, entry: Entry, reason: str, stays: bool) -> None:
        """Handle a held dead letter that is about to be forwarded.

        `stays` is true if the queue continues to hold it for other targets.
        """

    def on_held_drop(self, entry: Entry, cause: str) -> None:
        """Handle a held dead letter that is about to be removed without being forwarded."""

    def on_dead_letter(self, message: Message, letter: Message, to: Sequence[BaseQueue]) -> None:
        """Handle a message that is being routed to the queues `to` as the dead letter `letter`.

        `to` includes queues that will be skipped to break a cycle (`dead_letter.is_cycle`).
        """

    def on_dead_letter_dropped(self, message: Message, cause: str) -> None:
        """Handle a message that is dropped instead of being dead-lettered."""

    def on_move(self, entry: Entry, message: Message, to: Sequence[BaseQueue], stays: bool) -> None:
        """Handle an entry that an administrator moves or copies to the queues `to` as `message`.

        `stays` is true for a copy. Otherwise the entry is about to be removed, and an empty `to`
        means that it is being deleted.
        """

    def on_trim(self, entry: Entry) -> None:
        """Handle an entry that a stream's retention removed."""

    def on_purge(self) -> None:
        """Handle a purge or the deletion of the queue, before its ready entries are removed."""


class Observer(Protocol):
    """The observer of a broker."""

    def for_queue(self, queue: BaseQueue) -> QueueObserver:
        """Return the observer of a new queue."""
        ...

    def for_publisher(self, channel: Channel) -> PublishObserver:
        """Return the observer of a channel's publishes, for as long as its mode is unchanged."""
        ...

    def on_refuse(self, channel: Channel, message: Message, size: int, error: AMQPError) -> None:
        """Handle a message that the broker refuses with an error, and that is not published.

        `size` is the size of the body that the client sent or announced. The message has no body if
        that is oversized or has not arrived.
        """

    def on_return(self, message: Message) -> None:
        """Handle the unroutable message that was just published and is returned."""

    def on_delay_release(
        self, exchange: str, held: Message, message: Message, to: Sequence[BaseQueue]
    ) -> None:
        """Handle the delayed message `held`, which is now routed to `to` as `message`."""

    def on_delay_drop(self, exchange: str, held: Message, cancelled: bool = False) -> None:
        """Handle a delayed message that is cancelled, or else deleted with its exchange."""

    def on_vhost_delete(self, vhost: str) -> None:
        """Handle the deletion of a virtual host."""
