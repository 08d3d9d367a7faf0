"""Interfaces through which queues notify the memory alarm, storage and the test kit."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from ..message import Message
from .entry import Entry

if TYPE_CHECKING:
    from ..exchanges import Exchange
    from .base import BaseQueue


class QueueListener(Protocol):
    """A listener that tracks a queue's entries, for example to count or persist them."""

    def on_enqueue(self, entry: Entry) -> None:
        """Handle an entry that was added to the queue."""

    def on_deliver(self, entry: Entry) -> None:
        """Handle an entry that was delivered and now awaits settlement."""

    def on_remove(self, entry: Entry) -> None:
        """Handle an entry that left the queue permanently, because it was settled or dropped."""


class Observer(QueueListener, Protocol):
    """A listener that is notified of every step of every message. Only the test kit has one."""

    def on_drop(self, entry: Entry, reason: str) -> None:
        """Handle an entry that is about to be dropped or dead-lettered for an `x-death` reason."""

    def on_overflow_reject(self, queue: BaseQueue, message: Message) -> None:
        """Handle a message that a full queue rejected."""

    def on_dead_letter(
        self, queue: BaseQueue, message: Message, letter: Message, to: Sequence[BaseQueue]
    ) -> None:
        """Handle a message that is being routed to the queues `to` as the dead letter `letter`.

        `to` includes queues that will be skipped to break a cycle (`dead_letter.is_cycle`).
        """

    def on_dead_letter_dropped(self, queue: BaseQueue, message: Message, cause: str) -> None:
        """Handle a message that is dropped instead of being dead-lettered."""

    def on_move(self, entry: Entry, message: Message, to: Sequence[BaseQueue], stays: bool) -> None:
        """Handle an entry that an administrator moves or copies to the queues `to` as `message`.

        `stays` is true for a copy. Otherwise the entry is about to be removed, and an empty `to`
        means that it is being deleted.
        """

    def on_annotate(self, entry: Entry, message: Message) -> None:
        """Handle a consumer's annotation of an entry; `message` is the annotated replacement."""

    def on_delay_release(
        self,
        vhost: str,
        exchange: Exchange,
        held: Message,
        message: Message,
        to: Sequence[BaseQueue],
    ) -> None:
        """Handle the delayed message `held`, which is now routed to the queues `to`
        as `message`.
        """


def combine_listeners(
    first: QueueListener | None, second: QueueListener | None
) -> QueueListener | None:
    """Return a listener that notifies both arguments, either of which may be None."""
    if first is None or second is None:
        return first or second
    return _ListenerPair(first, second)


@dataclass(slots=True, eq=False)
class _ListenerPair:
    first: QueueListener
    second: QueueListener

    def on_enqueue(self, entry: Entry) -> None:
        # The store goes first, because it may replace the entry's message.
        self.second.on_enqueue(entry)
        self.first.on_enqueue(entry)

    def on_deliver(self, entry: Entry) -> None:
        self.first.on_deliver(entry)
        self.second.on_deliver(entry)

    def on_remove(self, entry: Entry) -> None:
        self.first.on_remove(entry)
        self.second.on_remove(entry)
