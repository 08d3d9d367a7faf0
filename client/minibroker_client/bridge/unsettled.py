"""The messages that a link has read and that are not settled, in the order in which they go."""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import inf
from operator import attrgetter

from ..exceptions import (
    AccessRefused,
    ContentTooLarge,
    FrameInvalid,
    PreconditionFailed,
    SyntaxInvalid,
)
from ..transport.base import Returned
from .transforms import OutgoingMessage

_tag = attrgetter("tag")
UNFIT = ContentTooLarge, PreconditionFailed, FrameInvalid, SyntaxInvalid
"""What a target ends a channel or a connection with because of one message."""
TOPIC = "access to topic"
"""So RabbitMQ refuses a routing key: the exchange may be open for others."""
STRIKES = 3
SOON = 5.0
"""Seconds within which a server closes a connection for what it got."""


@dataclass(slots=True, eq=False)
class RefusedMessages:
    """Messages that the target refuses. When their time comes the first is tried, for all."""

    messages: list[OutgoingMessage]
    """In the order of the source."""
    waits: Iterator[float]
    due: float
    """When it is tried again; infinite while it is."""


class UnsettledMessages:
    """First those that are sent, then those that are not; and what lies aside of them."""

    def __init__(self, in_order: bool = False) -> None:
        """With `in_order` none passes by another that the target refuses."""
        self._in_order = in_order
        self.sent: deque[OutgoingMessage] = deque()
        """Published and without an answer."""
        self.unsent: deque[OutgoingMessage] = deque()
        """To be published."""
        self.size = 0
        """Bytes of all."""
        self._aside: dict[str | int, RefusedMessages] = {}
        """By `_kind`, where the target refuses all of one, or by delivery tag."""
        self._step: int | None = None
        """How many may be under way at present; None: any number."""
        self._careful = 0
        """How many more go one at a time."""

    def __len__(self) -> int:
        """How many there are to be published, or answered."""
        return len(self.sent) + len(self.unsent)

    def clear(self) -> None:
        """The source is lost: it gives all of them again."""
        self.__init__(self._in_order)  # type: ignore[misc]  # as it began

    def add(self, outgoing: OutgoingMessage) -> None:
        """A message was read. It goes before those of a lower priority."""
        self.size += outgoing.size
        if self._aside and self._kind(outgoing) in self._aside:
            self._aside[self._kind(outgoing)].messages.append(outgoing)
            return
        unsent = self.unsent
        place = len(unsent)
        while place and unsent[place - 1].level < outgoing.level:
            place -= 1
        unsent.insert(place, outgoing)

    def _kind(self, outgoing: OutgoingMessage) -> str:
        """Names the group of messages that keep their order with this one."""
        return "" if self._in_order else outgoing.routing_key

    def settled(self, outgoing: OutgoingMessage) -> None:
        """A message that was taken out is settled. If it was tried for a group, the next one is."""
        self.size -= outgoing.size
        if self._aside:
            for key in (self._kind(outgoing), outgoing.tag):
                aside = self._aside.get(key)
                if aside is not None and aside.due == inf:
                    aside.due = 0.0
                    if not aside.messages:
                        del self._aside[key]

    # -- how many at a time

    def may_go(self, under_way: int) -> bool:
        """Whether the first of the unsent may be published while so many are under way."""
        if self._step is not None and under_way >= self._step:
            return False
        last = self.sent[-1] if self.sent else None
        return last is None or not (last.alone or self.unsent[0].alone)

    def one_by_one(self, count: int = 0) -> None:
        """Go on with one at a time: so many, and then twice as many with each that is taken."""
        self._step, self._careful = 1, count

    def _go_faster(self) -> None:
        if self._careful:
            self._careful -= 1
        elif self._step is not None:
            self._step = None if self._step > len(self) else 2 * self._step

    # -- answers

    def came_back(self, returned: Returned) -> None:
        """No queue took a message at the target, which confirms it nevertheless."""
        message = returned.message
        named = message.properties.message_id, message.routing_key, message.body
        for outgoing in tuple(self.sent):  # any thread that reads may be here
            is_it = outgoing.values.get("message_id"), outgoing.routing_key, outgoing.body
            if outgoing.returned is None and is_it == named:
                where = f"exchange {message.exchange!r}, routing key {message.routing_key!r}"
                outgoing.returned = f"no queue takes a message ({returned.reply_text}; {where})"
                return

    def answered(
        self, answer: Callable[[int], bool | None], unanswered: int
    ) -> list[tuple[OutgoingMessage, bool]]:
        """Take out of the sent ones what has its answer, all but so many."""
        sent = self.sent
        found: list[tuple[OutgoingMessage, bool]] = []
        waiting: list[OutgoingMessage] = []
        missing = len(sent) - unanswered
        while sent and len(found) < missing:
            outgoing = sent.popleft()
            ok = answer(outgoing.number) if outgoing.number > 0 else None
            if ok is None:
                waiting.append(outgoing)
            else:
                found.append((outgoing, ok))
        sent.extendleft(reversed(waiting))
        return found

    def passed(self, outgoing: OutgoingMessage) -> None:
        """The target has taken a message, so those that were refused like it may go, too."""
        if self._aside:
            aside = self._aside.pop(self._kind(outgoing), None)
            if aside is not None:
                self.unsent.extendleft(reversed(aside.messages))
        self.settled(outgoing)
        self._go_faster()

    def take_back(self) -> list[OutgoingMessage]:
        """All that is sent is to be published again, in order. Returns it."""
        unanswered = list(self.sent)
        for outgoing in unanswered:
            outgoing.number, outgoing.returned = 0, None
        self.sent.clear()
        self.unsent.extendleft(reversed(unanswered))
        return unanswered

    # -- what the target does not take

    @property
    def aside(self) -> int:
        """How many lie aside, or are tried again from there."""
        groups = self._aside.values()
        return sum(len(each.messages) + (each.due == inf) for each in groups)

    def put_aside(
        self, outgoing: OutgoingMessage, by_key: bool, waits: Iterator[float], now: float
    ) -> bool:
        """Let the others pass by a message that was taken out. Whether that is new.

        With `by_key` all of its routing key wait with it, in order. It is tried again after the
        next of `waits`, which goes on where it was when it is refused again.
        """
        kind = self._kind(outgoing)
        together = by_key or self._in_order or kind in self._aside
        key = kind if together else outgoing.tag
        aside = self._aside.get(key)
        if aside is not None:
            insort(aside.messages, outgoing, key=_tag)
            aside.due = min(aside.due, now + next(aside.waits))
            return False
        self._aside[key] = RefusedMessages([outgoing], waits, now + next(waits))
        if key == kind:
            self._aside[key].messages += [each for each in self.unsent if self._kind(each) == kind]
            others = [each for each in self.unsent if self._kind(each) != kind]
            self.unsent.clear()  # the deque stays the same: others may go through it
            self.unsent.extend(others)
        return True

    def retry_due(self, now: float) -> None:
        """Have those tried again whose time has come."""
        for aside in self._aside.values():
            if aside.due <= now:
                aside.due = inf
                self.unsent.appendleft(aside.messages.pop(0))

    def _check(self) -> None:
        aside = [each for group in self._aside.values() for each in group.messages]
        held = [*self.sent, *self.unsent, *aside]
        assert len({each.tag for each in held}) == len(held), "a message is there twice"
        assert self.size >= sum(each.size for each in held), "the size is off"
        assert all(each.number for each in self.sent), "sent without a number"


def is_for_one_message(error: BaseException | None) -> bool:
    """Whether an error says that one message is at fault, though not which one."""
    return isinstance(error, UNFIT) or (isinstance(error, AccessRefused) and TOPIC in str(error))


class SuspectMessage:
    """Whether it is a message that costs the connection to a target, or something else.

    A server that will not have a message may close the connection without a word, and so does a bad
    network. So a message is suspected when the connection was lost soon after it went, several
    times and with nothing else under way. The others go on then. When one of them is taken, the
    suspect is guilty; when the next is lost like it, the target takes nothing at all, and both keep
    their places.
    """

    def __init__(self) -> None:
        self._suspect: OutgoingMessage | None = None
        self._reason = ""

    def lost_with(
        self,
        held: UnsettledMessages,
        error: BaseException | None,
        now: float,
        others_may_pass: bool,
    ) -> bool:
        """The connection was lost while only the first of the unsent was under way.

        Whether to go on at once: with it, or with the others.
        """
        outgoing = held.unsent[0]
        if now - outgoing.sent_at > SOON:
            return False
        outgoing.losses += 1
        if outgoing.losses < STRIKES and not isinstance(error, AccessRefused):
            return True
        outgoing.losses = 0
        if self._suspect is not None:
            self.acquit(held)
            return False
        if len(held.unsent) == 1 or not others_may_pass:
            return False
        self._suspect, self._reason = held.unsent.popleft(), str(error)
        return True

    def acquit(self, held: UnsettledMessages) -> None:
        """The suspect has its place again."""
        if self._suspect is not None:
            held.unsent.appendleft(self._suspect)
            self._suspect = None

    def proven(self) -> tuple[OutgoingMessage, str] | None:
        """Another message was taken: the suspect, if there is one, and what was said to it."""
        suspect, self._suspect = self._suspect, None
        return None if suspect is None else (suspect, self._reason)
