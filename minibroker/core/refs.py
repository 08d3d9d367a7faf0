"""Refs, with which a request names the very messages that its user has seen.

Message numbers start again in a queue that is declared anew, and can repeat after a restart. A ref
therefore adds the incarnation of the queue, which is random and is not stored.
"""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING, NamedTuple, Self

from ..model.queues import BaseQueue, Entry
from ..model.queues.browsing import find, last_number

if TYPE_CHECKING:
    from ..model.exchanges import DelayedExchange

type Numbering = BaseQueue | DelayedExchange
"""An object that numbers its messages."""
_REF = re.compile(r"(-?[0-9]{1,18})@([0-9a-f]{1,32})(?:\.([0-9]{1,18}))?")


class Gone(Exception):
    """A ref names something that no longer exists. Nothing has been changed."""


class Ref(NamedTuple):
    """A message's number, and the incarnation of the queue, timer or history that has given it."""

    number: int
    incarnation: str
    returns: int = -1
    """Only in a `last_ref` while messages were unacked: the queue's `settled_without_ack` then."""

    @classmethod
    def parse(cls, text: object) -> Self:
        """Parse a ref. Raises `ValueError` if it is invalid."""
        found = _REF.fullmatch(text.strip().lower()) if isinstance(text, str) else None
        if found is None:
            raise ValueError(f"expected a ref such as '3@9f2c41d7', not {text!r:.100}")
        return cls(int(found[1]), found[2], int(found[3] or -1))

    def __str__(self) -> str:
        returns = "" if self.returns < 0 else f".{self.returns}"
        return f"{self.number}@{self.incarnation}{returns}"

    def check(self, queue: BaseQueue) -> None:
        """Raise `Gone` unless the ref is from this incarnation of a queue."""
        if self.incarnation != queue.incarnation:
            raise Gone(
                f"nothing was changed, because queue '{queue.name}' has been declared anew, the "
                "broker has restarted, or the messages are from another queue"
            )

    def covers_all(self, queue: BaseQueue) -> bool:
        """Return whether a `last_ref` covers every ready message of its queue."""
        return self.number >= last_number(queue) and not self._has_returns(queue)

    def covers(self, entry: Entry) -> bool:
        """Return whether an entry was certainly waiting at the time of a `last_ref`."""
        if entry.seq > self.number or not self._has_returns(entry.queue):
            return entry.seq <= self.number
        seen = find(entry.queue, entry.seq)
        return seen is not None and seen.cursor.rank % 2 == 1  # it has never been delivered

    def _has_returns(self, queue: BaseQueue) -> bool:
        """Return whether a message that was unacked, and so not counted, may be ready now."""
        return self.returns not in {-1, queue.settled_without_ack} and queue.requeued_ready > 0


def ref_to(holder: Numbering, number: int) -> str:
    """Return the ref of a message. Requires the broker lock."""
    return str(Ref(number, _incarnation(holder)))


def last_ref(holder: Numbering) -> Ref:
    """Return the ref of the latest arrival, which bounds an action on all waiting messages."""
    if not isinstance(holder, BaseQueue):
        return Ref(holder.arrivals, _incarnation(holder))
    returns = holder.settled_without_ack if holder.unacked else -1
    return Ref(last_number(holder), _incarnation(holder), returns)


def _incarnation(holder: Numbering) -> str:
    holder.incarnation = holder.incarnation or os.urandom(4).hex()
    return holder.incarnation
