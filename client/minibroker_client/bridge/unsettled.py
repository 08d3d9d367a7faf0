"""Tracks the messages that a link has read but not settled, in publishing order."""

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
from ..lifecycle.reply_texts import is_topic_refused
from .extensions import MessageForbidden
from .transforms import OutgoingMessage

_tag = attrgetter("tag")
MESSAGE_ERRORS = ContentTooLarge, PreconditionFailed, FrameInvalid, SyntaxInvalid, MessageForbidden
"""The errors with which a target closes a channel or connection because of a single message."""
DOUBTFUL = -1
"""The key of the retry group whose messages wait until the exchange's type is known."""
LOSSES_BEFORE_SUSPECT = 3
SUSPECT_WINDOW = 5.0
"""A connection loss within this many seconds of a publish may have been caused by that message."""


@dataclass(slots=True, eq=False)
class RetryGroup:
    """A group of messages that the target rejects. Only the first is retried, as a
    probe for all.
    """

    messages: list[OutgoingMessage]
    """The waiting messages, in delivery order."""
    waits: Iterator[float]
    due: float
    """The time of the next retry, or infinity while a retry is in progress."""


class UnsettledMessages:
    """A link's unsettled messages: sent, unsent, and set aside for retry."""

    def __init__(self, in_order: bool = False) -> None:
        """Create an empty set. With `in_order`, a rejected message holds back all later ones."""
        self._in_order = in_order
        self.sent: deque[OutgoingMessage] = deque()
        """The messages that have been published and are waiting for a confirm."""
        self.nacked: list[OutgoingMessage] = []
        """The messages that the target has nacked, until `reset_sent` schedules their retry."""
        self.unsent: deque[OutgoingMessage] = deque()
        """The messages that are waiting to be published."""
        self.size = 0
        """The total size of all messages, in bytes."""
        self._retry_groups: dict[str | int, RetryGroup] = {}
        """The messages set aside, by `_ordering_key` for a whole group, or else by delivery tag."""
        self._in_flight_limit: int | None = None
        """The current limit on messages in flight. `None` means no limit."""
        self._singles_left = 0
        """The number of messages still to be sent one at a time before the limit starts to grow."""

    def __len__(self) -> int:
        """Return the number of messages, excluding those that are set aside."""
        return len(self.sent) + len(self.nacked) + len(self.unsent)

    def only_copies(self) -> list[OutgoingMessage]:
        """Return the messages that the source would not deliver again, in publishing order."""
        aside = [each for group in self._retry_groups.values() for each in group.messages]
        everything = *self.nacked, *self.sent, *aside, *self.unsent
        return [each for each in everything if each.is_only_copy]

    def clear(self) -> None:
        """Discard all state after the source was lost, except for the `only_copies`."""
        kept = self.only_copies()
        self.__init__(self._in_order)  # type: ignore[misc]  # reset to the initial state
        for outgoing in kept:
            outgoing.tag, outgoing.number, outgoing.returned = 0, 0, None
            self.add(outgoing)

    def add(self, outgoing: OutgoingMessage) -> None:
        """Add a newly read message, ahead of any unsent messages with a lower priority."""
        self.size += outgoing.size
        if self._retry_groups and self._ordering_key(outgoing) in self._retry_groups:
            self._retry_groups[self._ordering_key(outgoing)].messages.append(outgoing)
            return
        unsent = self.unsent
        index = len(unsent)
        while index and unsent[index - 1].level < outgoing.level:
            index -= 1
        unsent.insert(index, outgoing)

    def _ordering_key(self, outgoing: OutgoingMessage) -> str | int:
        """Return the key of the group within which this message must keep its order."""
        if self._in_order:
            return ""
        return DOUBTFUL if outgoing.doubt else outgoing.routing_key

    def settled(self, outgoing: OutgoingMessage) -> None:
        """Account for a settled message that the caller has already removed.

        If the message was the probe of a retry group, the group's next message becomes due.
        """
        self.size -= outgoing.size
        if self._retry_groups:
            for key in (self._ordering_key(outgoing), outgoing.tag):
                aside = self._retry_groups.get(key)
                if aside is not None and aside.due == inf:
                    aside.due = 0.0
                    if not aside.messages:
                        del self._retry_groups[key]

    # -- Limit on messages in flight

    def can_publish(self, in_flight: int) -> bool:
        """Return whether the next unsent message may be published with `in_flight` unconfirmed."""
        if self._in_flight_limit is not None and in_flight >= self._in_flight_limit:
            return False
        last = self.sent[-1] if self.sent else None
        return last is None or not (last.send_alone or self.unsent[0].send_alone)

    def slow_start(self, count: int = 0) -> None:
        """Send the next `count` messages one at a time, then double the limit with each confirm."""
        self._in_flight_limit, self._singles_left = 1, count

    def _ramp_up(self) -> None:
        if self._singles_left:
            self._singles_left -= 1
        elif self._in_flight_limit is not None:
            self._in_flight_limit = (
                None if self._in_flight_limit > len(self) else 2 * self._in_flight_limit
            )

    # -- Replies from the target

    def pop_answered(
        self, answer: Callable[[int], bool | None], unanswered: int
    ) -> list[tuple[OutgoingMessage, bool]]:
        """Remove the sent messages that have been acked or nacked.

        Args:
            answer: Maps a publish sequence number to its confirm, or to `None` if it has none yet.
            unanswered: The number of publishes known to be unconfirmed. The search stops when only
                this many sent messages remain.

        Returns:
            `(message, acked)` pairs, in publishing order.
        """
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

    def on_confirmed(self, outgoing: OutgoingMessage) -> None:
        """Account for a message that the target confirmed, and raise the in-flight limit.

        Messages that were waiting for its retry move to the front of `unsent`.
        """
        if self._retry_groups:
            self.release_group(outgoing)
        self.settled(outgoing)
        self._ramp_up()

    def release_group(self, outgoing: OutgoingMessage) -> None:
        """Move the messages that were waiting for a message's retry to the front of `unsent`."""
        aside = self._retry_groups.pop(self._ordering_key(outgoing), None)
        if aside is not None:
            self.unsent.extendleft(reversed(aside.messages))

    def reset_sent(self) -> list[OutgoingMessage]:
        """Move the nacked and the sent messages to the front of `unsent`, and return them."""
        unanswered = [*self.nacked, *self.sent]
        for outgoing in unanswered:
            outgoing.number, outgoing.returned = 0, None
        self.nacked.clear()
        self.sent.clear()
        self.unsent.extendleft(reversed(unanswered))
        return unanswered

    # -- Rejected messages

    @property
    def aside(self) -> int:
        """The number of messages that are set aside, including any that are being retried."""
        groups = self._retry_groups.values()
        return sum(len(each.messages) + (each.due == inf) for each in groups)

    def set_aside(
        self, outgoing: OutgoingMessage, by_key: bool, waits: Iterator[float], now: float
    ) -> bool:
        """Set aside a rejected message, so that other messages can overtake it.

        Args:
            outgoing: The message, which the caller has already removed.
            by_key: Hold back all messages with the same routing key as well, in order.
            waits: The retry delays for a new retry group. An existing group continues its own.
            now: The current time.

        Returns:
            Whether a new retry group was created.
        """
        kind = self._ordering_key(outgoing)
        together = by_key or self._in_order or kind in self._retry_groups
        key = kind if together else outgoing.tag
        aside = self._retry_groups.get(key)
        if aside is not None:
            insort(aside.messages, outgoing, key=_tag)
            aside.due = min(aside.due, now + next(aside.waits))
            return False
        self._retry_groups[key] = RetryGroup([outgoing], waits, now + next(waits))
        if key == kind:
            self._retry_groups[key].messages += [
                each for each in self.unsent if self._ordering_key(each) == kind
            ]
            others = [each for each in self.unsent if self._ordering_key(each) != kind]
            self.unsent.clear()  # modify in place: callers hold a reference to this deque
            self.unsent.extend(others)
        return True

    def retry_due(self, now: float) -> None:
        """Move the first message of each due retry group to the front of `unsent`."""
        for aside in self._retry_groups.values():
            if aside.due <= now:
                aside.due = inf
                self.unsent.appendleft(aside.messages.pop(0))


def is_message_error(error: BaseException | None) -> bool:
    """Return whether an error was caused by a single message, even if it does not say which."""
    return isinstance(error, MESSAGE_ERRORS) or is_topic_refused(error)


class PoisonMessageDetector:
    """Determines whether a particular message causes the target to close the connection.

    A server may reject a message by closing the connection without an error, which looks the same
    as a network failure. A message becomes the suspect if the connection is repeatedly lost soon
    after it was published, with no other message in flight. The link then continues with the
    following messages. If the next message fails in the same way, the target is accepting nothing
    at all, and both messages keep their positions. If the target accepts a message, it may just
    have recovered, so the suspect is the cause only if it then fails as often again.
    """

    def __init__(self) -> None:
        self._suspect: OutgoingMessage | None = None
        self._reason = ""

    def is_cause(self, outgoing: OutgoingMessage, now: float) -> bool:
        """Return whether to blame a new connection loss on the only message that was in flight."""
        if not outgoing.overtaken:
            return outgoing.send_alone
        return (
            self._suspect is None
            and outgoing.connection_losses + 1 >= LOSSES_BEFORE_SUSPECT
            and now - outgoing.sent_at <= SUSPECT_WINDOW
        )

    def on_connection_lost(
        self,
        held: UnsettledMessages,
        error: BaseException | None,
        now: float,
        others_may_pass: bool,
    ) -> bool:
        """Record a connection loss during which only the first unsent message was in flight.

        Returns:
            Whether to reconnect without a delay, to retry that message or to try the following
            ones.
        """
        outgoing = held.unsent[0]
        if now - outgoing.sent_at > SUSPECT_WINDOW:
            return False
        outgoing.connection_losses += 1
        is_explicit = isinstance(error, AccessRefused) and not outgoing.overtaken
        if outgoing.connection_losses < LOSSES_BEFORE_SUSPECT and not is_explicit:
            return True
        outgoing.connection_losses = 0
        outgoing.overtaken = outgoing.send_alone = False
        if self._suspect is not None:
            self.release_suspect(held)
            return False
        if len(held.unsent) == 1 or not others_may_pass:
            return False
        self._suspect, self._reason = held.unsent.popleft(), str(error)
        return True

    def release_suspect(self, held: UnsettledMessages) -> None:
        """Move the suspect, if there is one, back to the front of the unsent messages."""
        if self._suspect is not None:
            held.unsent.appendleft(self._suspect)
            self._suspect = None

    def pop_suspect(self) -> tuple[OutgoingMessage, str] | None:
        """Remove and return the suspect and its error message, or `None` if there is none."""
        suspect, self._suspect = self._suspect, None
        return None if suspect is None else (suspect, self._reason)
