"""Who is told of what a queue holds: those who count it, keep it, or watch it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from ..message import Message
from .entry import Entry

if TYPE_CHECKING:
    from ..exchanges import Exchange
    from .base import BaseQueue


class Ledger(Protocol):
    """Where a queue reports what it holds, for those who count or keep it."""

    def entered(self, entry: Entry) -> None:
        """The queue took responsibility for an entry."""

    def handed(self, entry: Entry) -> None:
        """A consumer has the entry, and has to settle it."""

    def left(self, entry: Entry) -> None:
        """The entry is settled, or dropped: the queue is done with it."""


class Watcher(Ledger, Protocol):
    """Is told what becomes of every message. Only the test kit has one."""

    def given_up(self, entry: Entry, reason: str) -> None:
        """A queue is about to be done with an entry, for one of the reasons of `x-death`."""

    def refused(self, queue: BaseQueue, message: Message) -> None:
        """A full queue did not take a message."""

    def dead_lettered(
        self, queue: BaseQueue, message: Message, letter: Message, to: Sequence[BaseQueue]
    ) -> None:
        """What a queue gave up travels on as another message, to these queues.

        Those that it may not enter again (`dead_letter.is_cycle`) are among them.
        """

    def undeliverable(self, queue: BaseQueue, message: Message, exchange: str) -> None:
        """What a queue gave up is dropped: there is no such dead-letter exchange."""

    def moved(self, entry: Entry, message: Message, to: Sequence[BaseQueue], stays: bool) -> None:
        """An administrator sends on what is in a queue, as another message, to these queues.

        `stays`: a copy of it. Else the entry is about to leave; to no queue if it is deleted.
        """

    def annotated(self, entry: Entry, message: Message) -> None:
        """A consumer that gives an entry back has added to its message, which is this one now."""

    def released(
        self,
        vhost: str,
        exchange: Exchange,
        held: Message,
        message: Message,
        to: Sequence[BaseQueue],
    ) -> None:
        """What an exchange held until now travels on as another message, to these queues."""


def both(first: Ledger | None, second: Ledger | None) -> Ledger | None:
    """The ledger that tells both, or the only one of them that there is."""
    if first is None or second is None:
        return first or second
    return _TwoLedgers(first, second)


@dataclass(slots=True, eq=False)
class _TwoLedgers:
    first: Ledger
    second: Ledger

    def entered(self, entry: Entry) -> None:
        self.second.entered(entry)  # the journal, which may put another message into the entry
        self.first.entered(entry)

    def handed(self, entry: Entry) -> None:
        self.first.handed(entry)
        self.second.handed(entry)

    def left(self, entry: Entry) -> None:
        self.first.left(entry)
        self.second.left(entry)
