"""Refs, with which a request names the very messages that its user has seen.

Message numbers start again in a queue that is declared anew, and can repeat after a restart. A ref
therefore adds the incarnation of the queue, which is random and is not stored.
"""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING, NamedTuple, Self

from ..model.queues import BaseQueue, Entry
from ..model.queues.browsing import last_number

if TYPE_CHECKING:
    from ..model.exchanges import DelayedExchange

type Numbering = BaseQueue | DelayedExchange
"""An object that numbers its messages."""
MAX_RANGES = 100
"""The number of ranges of unacked messages in a ref. The last one covers all further ones."""
_NUMBER = "[0-9]{1,18}"
_REF = re.compile(rf"(-?{_NUMBER})@([0-9a-f]{{1,32}})((?:\.{_NUMBER}-{_NUMBER}){{0,{MAX_RANGES}}})")


class Gone(Exception):
    """A ref names something that no longer exists. Nothing has been changed."""


class Ref(NamedTuple):
    """A message's number, and the incarnation of the queue, timer or history that has given it."""

    number: int
    incarnation: str
    unacked: tuple[range, ...] = ()
    """Only in a `last_ref`: the numbers of the messages that were unacked, and so not counted."""

    @classmethod
    def parse(cls, text: object) -> Self:
        """Parse a ref. Raises `ValueError` if it is invalid."""
        found = _REF.fullmatch(text.strip().lower()) if isinstance(text, str) else None
        if found is None:
            raise ValueError(f"expected a ref such as '3@9f2c41d7', not {text!r:.100}")
        ends = (each.split("-") for each in found[3].split(".")[1:])
        return cls(int(found[1]), found[2], tuple(range(int(a), int(b) + 1) for a, b in ends))

    def __str__(self) -> str:
        unacked = "".join(f".{each.start}-{each.stop - 1}" for each in self.unacked)
        return f"{self.number}@{self.incarnation}{unacked}"

    def check(self, queue: BaseQueue) -> None:
        """Raise `Gone` unless the ref is from this incarnation of a queue."""
        if self.incarnation != queue.incarnation:
            raise Gone(
                f"nothing was changed, because queue '{queue.name}' has been declared anew, the "
                "broker has restarted, or the messages are from another queue"
            )

    def covers_all(self, queue: BaseQueue) -> bool:
        """Return whether a `last_ref` covers every ready message of its queue."""
        may_have_returned = bool(self.unacked) and queue.requeued_ready > 0
        return self.number >= last_number(queue) and not may_have_returned

    def covers(self, entry: Entry) -> bool:
        """Return whether an entry was waiting at the time of a `last_ref`."""
        number = entry.first_seq  # a quorum queue renumbers a requeued entry
        return number <= self.number and not any(number in each for each in self.unacked)


def ref_to(holder: Numbering, number: int) -> str:
    """Return the ref of a message. Requires the broker lock."""
    return str(Ref(number, _incarnation(holder)))


def last_ref(holder: Numbering) -> Ref:
    """Return the ref of the latest arrival, which bounds an action on all waiting messages."""
    if not isinstance(holder, BaseQueue):
        return Ref(holder.arrivals, _incarnation(holder))
    entries = holder.vhost.unacked_entries() if holder.unacked else ()
    ranges: list[range] = []
    for number in sorted(each.first_seq for each in entries if each.queue is holder):
        joins = ranges and (ranges[-1].stop == number or len(ranges) == MAX_RANGES)
        ranges.append(range(ranges.pop().start if joins else number, number + 1))
    return Ref(last_number(holder), _incarnation(holder), tuple(ranges))


def _incarnation(holder: Numbering) -> str:
    holder.incarnation = holder.incarnation or os.urandom(4).hex()
    return holder.incarnation
