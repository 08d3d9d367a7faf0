"""Refs, with which a request names the very messages that its user has seen.

Message numbers start again in a queue that is declared anew, and can repeat after a restart. A ref
therefore adds the incarnation of the queue, which is random and is not stored.
"""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING, NamedTuple, Self

from ..model.queues import BaseQueue
from ..model.queues.browsing import last_number

if TYPE_CHECKING:
    from ..model.exchanges import DelayedExchange

type Numbering = BaseQueue | DelayedExchange
"""An object that numbers its messages."""
_REF = re.compile(r"(-?[0-9]{1,18})@([0-9a-f]{1,32})")


class Gone(Exception):
    """A ref names something that no longer exists. Nothing has been changed."""


class Ref(NamedTuple):
    """A message's number, and the incarnation of the queue, timer or history that has given it."""

    number: int
    incarnation: str

    @classmethod
    def parse(cls, text: object) -> Self:
        """Parse a ref. Raises `ValueError` if it is invalid."""
        found = _REF.fullmatch(text.strip().lower()) if isinstance(text, str) else None
        if found is None:
            raise ValueError(f"expected a ref such as '3@9f2c41d7', not {text!r:.100}")
        return cls(int(found[1]), found[2])

    def __str__(self) -> str:
        return f"{self.number}@{self.incarnation}"

    def check(self, queue: BaseQueue) -> None:
        """Raise `Gone` unless the ref is from this incarnation of a queue."""
        if self.incarnation != queue.incarnation:
            raise Gone(
                f"queue '{queue.name}' has been declared anew or the broker has restarted since "
                "its messages were listed, so nothing was changed"
            )


def ref_to(holder: Numbering, number: int) -> str:
    """Return the ref of a message. Requires the broker lock."""
    holder.incarnation = holder.incarnation or os.urandom(4).hex()
    return str(Ref(number, holder.incarnation))


def last_ref(holder: Numbering) -> str:
    """Return the ref of the latest arrival, which bounds an action on all present messages."""
    return ref_to(holder, last_number(holder) if isinstance(holder, BaseQueue) else holder.arrivals)
