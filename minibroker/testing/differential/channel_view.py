"""The client-side state of one channel: outstanding replies and unsettled deliveries.

Two queues that deliver to one channel may interleave in any order. To keep that from counting as a
difference, the deliveries caused by one operation are renumbered queue by queue, in order of queue
name. Programs and their records use these normalized tags, and `tags` maps them to the real ones.
"""

from __future__ import annotations

from typing import NamedTuple

from ...wire.amqp import spec
from ...wire.as_json import Json

UNKNOWN_QUEUE = "?"
"""The queue name used for a delivery with an unknown consumer tag."""


class Arrival(NamedTuple):
    """An event received on a channel. A delivery also has its queue, ack mode and real tag."""

    event: Json
    queue: str | None = None
    no_ack: bool = False
    tag: int = 0


class ChannelView:
    """The state of one channel as its client sees it."""

    def __init__(self) -> None:
        self.arrivals: list[Arrival] = []
        """The events that the current operation caused, including any sent as the
        channel closed.
        """
        self.acked: list[int] = []
        self.nacked: list[int] = []
        """The publishes that were acked and nacked during the current operation."""
        self.reset()

    def reset(self) -> None:
        """Return to the state of a closed channel."""
        self.open = False
        self.awaiting: list[str] = []
        """The names of the outstanding replies."""
        self.barriers = 0
        """The number of unanswered barriers (`channel.flow` requests)."""
        self.implicit_opens = 0
        """The number of unanswered `channel.open` requests that are not in the program."""
        self.confirming = self.transactional = False
        self.published = 0
        self.unconfirmed: set[int] = set()
        self.consumers: dict[str, tuple[str, bool]] = {}
        """The queue (by its name in the program) and `no_ack` flag of each consumer tag."""
        self.pending_consumes: list[tuple[str, bool]] = []
        self.pending_gets: list[tuple[str, bool]] = []
        """The queue and `no_ack` flag of each unanswered `basic.consume` and `basic.get`."""
        self.tags: dict[int, int] = {}
        """Real delivery tags by normalized tag."""
        self.batch_end_tags: dict[int, int] = {}
        """For deliveries whose order was arbitrary: the last real tag of their operation."""
        self.unsettled: list[int] = []
        self.settled_in_tx: list[int] = []
        """The normalized tags that were settled in the current transaction."""

    @property
    def busy(self) -> bool:
        """Whether a reply or confirm is still outstanding."""
        return bool(self.awaiting or self.barriers or self.unconfirmed)

    # -- Publishing

    def track_mode(self, method: str) -> None:
        """Track confirm mode and transaction state for a method that is being sent."""
        if method == "confirm.select":
            self.confirming = not self.transactional
        elif method == "tx.select":
            self.transactional = not self.confirming
        elif method in {"tx.commit", "tx.rollback"}:
            if method == "tx.rollback":  # the deliveries become unacked again
                self.unsettled = sorted(self.unsettled + self.settled_in_tx)
            self.settled_in_tx = []

    def count_publish(self) -> None:
        """Count a publish, and expect a confirm for it if the channel is in confirm mode."""
        if self.confirming:
            self.published += 1
            self.unconfirmed.add(self.published)

    def confirmed(self, method: spec.BasicAck | spec.BasicNack) -> None:
        """Record a publisher confirm."""
        tags = [method.delivery_tag]
        if method.multiple:
            tags = sorted(each for each in self.unconfirmed if each <= method.delivery_tag)
        self.unconfirmed.difference_update(tags)
        (self.acked if isinstance(method, spec.BasicAck) else self.nacked).extend(tags)

    # -- Deliveries

    def delivered(self, method: spec.BasicDeliver, event: Json) -> None:
        """Record a `basic.deliver`."""
        queue, no_ack = self.consumers.get(method.consumer_tag, (UNKNOWN_QUEUE, False))
        self.arrivals.append(Arrival(event, queue, no_ack, method.delivery_tag))

    def got(self, method: spec.BasicGetOk, event: Json) -> None:
        """Record a `basic.get-ok`."""
        queue, no_ack = self.pending_gets.pop(0) if self.pending_gets else (UNKNOWN_QUEUE, False)
        self.arrivals.append(Arrival(event, queue, no_ack, method.delivery_tag))

    def take_deliveries(self) -> dict[str, list[Json]]:
        """Remove and return the received deliveries, grouped by queue, with normalized tags."""
        deliveries = [each for each in self.arrivals if each.queue is not None]
        self.arrivals = [each for each in self.arrivals if each.queue is None]
        real = sorted(each.tag for each in deliveries)
        found: dict[str, list[Json]] = {}
        deliveries.sort(key=lambda each: each.queue or "")
        for normalized, each in zip(real, deliveries, strict=True):
            self.tags[normalized] = each.tag
            if not each.no_ack and self.open:
                self.unsettled.append(normalized)
            found.setdefault(each.queue or "", []).append(
                {**each.event, "delivery_tag": normalized}
            )
        if len(found) > 1:
            self.batch_end_tags.update(dict.fromkeys(real, real[-1]))
        return found

    # -- Settling

    def resolve(self, reference: Json, multiple: bool) -> int | None:
        """Return the real tag for an operation's delivery tag, or `None` if it matches nothing."""
        if not isinstance(reference, list):
            return self.tags.get(reference, int(reference))
        which, index = reference
        if index >= len(self.unsettled):
            return None
        normalized = self.unsettled[index if which == "oldest" else -1 - index]
        return (
            self.batch_end_tags.get(normalized, self.tags[normalized])
            if multiple
            else self.tags[normalized]
        )

    def settle(self, tag: int, multiple: bool) -> None:
        """Mark a real tag as settled; with `multiple`, all tags up to it (0 means all)."""
        settled = {
            each
            for each in self.unsettled
            if self.tags[each] == tag or (multiple and (tag == 0 or self.tags[each] <= tag))
        }
        self.unsettled = [each for each in self.unsettled if each not in settled]
        if self.transactional:
            self.settled_in_tx += sorted(settled)
