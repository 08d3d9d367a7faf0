"""Converts broker events into the steps that the recorder stores.

The model's queues and exchanges, the channels and the delivery queues report their events here.
"""

from __future__ import annotations

from collections.abc import Sequence

from ...model.channel import Channel
from ...model.dead_letter import is_cycle
from ...model.events import Returned
from ...model.exchanges import Exchange
from ...model.exchanges.delayed import X_DELAY, parse_delay
from ...model.message import Message
from ...model.naming import (
    describe_channel,
    describe_channel_briefly,
    describe_consumer,
    describe_exchange,
    describe_queues,
)
from ...model.queues import BaseQueue, Entry
from ...model.routing import HELD
from ...model.settlement import Settlement
from .messages import DeadMessage, PublishedMessage, original_of
from .recorder import Recorder, entry_key
from .trail import Trail

DEATH_TEXTS = {
    "expired": "expired in queue {queue!r}",
    "rejected": "{by} without requeue, removed from queue {queue!r}",
    "maxlen": "dropped by queue {queue!r} because of its length limit",
    "delivery_limit": "dropped by queue {queue!r} because of its delivery limit",
}
SETTLEMENT_VERBS = {"ack": "acked", "nack": "nacked", "reject": "rejected"}
REQUEUE_CAUSES = {
    "lost": "closed",
    "recover": "called basic.recover",
    "unseen": "cancelled a consumer that had not processed it",
}
DROPPED = "no queue (dropped)"


class RecordingObserver:
    """The observer of a test broker. Not thread-safe; it is called with the broker's lock held."""

    def __init__(self, recorder: Recorder) -> None:
        self.recorder = recorder
        self.getter: Channel | None = None
        """The channel that is currently executing `basic.get`, if any."""
        self._cause = self._by = ""
        """The cause of the current settlement and its description. Empty for a single ack."""
        self._incoming: Message | None = None
        """The message that is being enqueued, or that was enqueued last."""
        self._leaving: Entry | None = None
        """The entry whose removal from its queue has already been recorded."""
        self._pending_deaths: dict[tuple[BaseQueue, Message], DeadMessage] = {}
        """The messages that are about to be dead-lettered."""

    # -- publishing

    def on_publish(
        self,
        channel: Channel,
        message: Message,
        queues: tuple[BaseQueue, ...],
        mandatory: bool,
    ) -> None:
        """Record that a channel published a message, which is about to enter `queues`."""
        self._incoming = message
        vhost, by = channel.vhost.name, describe_channel(channel)
        names = tuple(queue.name for queue in queues)
        expects_confirm = channel.confirm_mode or channel.transaction is not None
        trail = self.recorder.trail(message, vhost)
        before = list(trail.steps)
        trail.published = PublishedMessage(
            message,
            self.recorder.now(),
            vhost,
            names,
            queues is HELD,
            mandatory,
            expects_confirm,
            by,
        )
        to = _describe_destination(message, queues, names, "no queue (unroutable)")
        if any(step.what == "delivered" for step in before):
            to = "delivered immediately to a direct reply-to address"
        text = (
            f"published to {describe_exchange(message.exchange)} with routing key "
            f"{message.routing_key!r} by {by}; {to}"
        )
        self.recorder.add(trail, "published", text)
        if before:  # a RabbitMQ 3 direct reply or a fault was recorded before the publish
            trail.steps.insert(0, trail.steps.pop())
            trail.steps[0].number = before[0].number

    def on_return(self, event: Returned) -> None:
        """Record that a mandatory message was returned to its publisher."""
        text = f"returned to its publisher: {event.reply_code} {event.reply_text}"
        self.recorder.note(event.message, event.channel.vhost.name, "returned", text)

    def on_overflow_reject(self, queue: BaseQueue, message: Message) -> None:
        """Record that a full queue rejected a message."""
        text = f"rejected by queue {queue.name!r}, which is full"
        trail = self.recorder.trail(message, queue.vhost.name)
        self._record_refusal(trail, queue.name, text)
        self.recorder.add(trail, "refused", text, queue.name)

    def on_fault_drop(self, message: Message, vhost: str, how: str) -> None:
        """Record that a fault discarded a published message. `how` is the verb for the report."""
        trail = self.recorder.trail(message, vhost)
        text = f"{how} by an injected fault"
        for name in () if trail.published is None else trail.published.queues:
            self._record_refusal(trail, name, f"{text} before it entered queue {name!r}")
        self.recorder.add(trail, "lost", f"{text}: it entered no queue")

    def _record_refusal(self, trail: Trail, queue: str, reason: str) -> None:
        """Record that a message was routed to a queue but did not enter it."""
        if any(step.what == "entered" and step.queue == queue for step in trail.steps):
            return  # only a duplicate from a fault was rejected; the original is there
        if trail.published is not None:
            trail.published.queues = _without(queue, trail.published.queues)
            trail.published.refusals[queue] = reason
        elif trail.death is not None:
            trail.death.to = _without(queue, trail.death.to)
            trail.death.refusals[queue] = reason

    def on_delay_release(
        self,
        vhost: str,
        exchange: Exchange,
        held: Message,
        message: Message,
        to: Sequence[BaseQueue],
    ) -> None:
        """Record that an exchange released a delayed message."""
        self._incoming = message
        names = tuple(queue.name for queue in to)
        trail = self.recorder.trail(held, vhost)
        self.recorder.add_alias(trail, message)
        if trail.published is not None:
            trail.published.held = False
            trail.published.queues += names
        elif trail.death is not None:
            trail.death.held = False
            trail.death.to += names
        text = (
            f"released by {describe_exchange(exchange.name)}; "
            f"{_describe_destination(message, to, names, DROPPED)}"
        )
        self.recorder.add(trail, "released", text)

    def on_move(self, entry: Entry, message: Message, to: Sequence[BaseQueue], stays: bool) -> None:
        """Record that a message was manually moved, copied or deleted."""
        queue, trail = entry.queue, self._trail_in(entry)
        what = "copied" if stays else "moved" if to else "deleted"
        where = f" to {describe_queues([each.name for each in to])}" if to else ""
        self.recorder.add(
            trail, what, f"manually {what} from queue {queue.name!r}{where}", queue.name
        )
        if not stays:
            self._leaving = entry
        self._incoming = message
        self.recorder.add_alias(trail, message)

    def on_annotate(self, entry: Entry, message: Message) -> None:
        """Link an entry's trail to the modified copy that replaces its message."""
        self.recorder.add_alias(self._trail_in(entry), message)

    def on_exchange_delete(self, vhost: str, exchange: str, held: Sequence[Message]) -> None:
        """Record that an exchange was deleted while it held delayed messages."""
        for message in held:
            trail = self.recorder.trail(message, vhost)
            if (sent := trail.published or trail.death) is not None:
                sent.held = False
            text = f"dropped when {describe_exchange(exchange)}, which was delaying it, was deleted"
            self.recorder.add(trail, "removed", text)

    # -- in queues

    def _trail_in(self, entry: Entry) -> Trail:
        known = self.recorder.find_entry_trail(entry)
        return known or self.recorder.trail(original_of(entry), entry.queue.vhost.name)

    def _note(self, entry: Entry, what: str, text: str) -> None:
        """Add a step to the trail of an entry's message."""
        self.recorder.add(self._trail_in(entry), what, text, entry.queue.name)

    def on_enqueue(self, entry: Entry) -> None:
        """Record that a message entered a queue."""
        queue, coming = entry.queue, self._incoming
        message = original_of(entry)
        if (
            coming is not None
            and message.body is coming.body
            and not self.recorder.find_trail(message)
        ):
            # Storage has made a copy of the message.
            self.recorder.add_alias(self.recorder.trail(coming, queue.vhost.name), message)
        trail = self.recorder.trail(message, queue.vhost.name)
        if queue.store is not None:
            self.recorder.add_alias(trail, entry_key(entry))
        self.recorder.add(trail, "entered", f"entered queue {queue.name!r}", queue.name)

    def on_deliver(self, entry: Entry) -> None:
        """Record a delivery by `basic.get`. Deliveries to consumers are recorded elsewhere."""
        if self.getter is not None and entry.consumer is None:
            self._record_get(self.getter, entry, "")

    def on_consumer_delivery(self, entry: Entry) -> None:
        """Record a delivery to a consumer."""
        queue, consumer = entry.queue, entry.consumer
        assert consumer is not None
        self.recorder.mark_read(queue.vhost.name, queue.name)
        text = f"delivered from queue {queue.name!r} to {describe_consumer(consumer)}"
        if consumer.no_ack:
            text += " (auto-ack)"
        if entry.redelivered:
            text += ", redelivered"
        self._note(entry, "delivered", text)

    def _record_get(self, channel: Channel, entry: Entry, how: str) -> None:
        queue = entry.queue
        self.recorder.mark_read(queue.vhost.name, queue.name)
        text = f"fetched from queue {queue.name!r} by {describe_channel(channel)}{how}"
        text += ", redelivered" if entry.redelivered else ""
        self._note(entry, "delivered", text)

    # -- leaving queues

    def begin_settlement(self, channel: Channel, settlement: Settlement) -> None:
        """Store a settlement's cause and channel until `end_settlement`, and record its requeues
        and stream entries.

        Other entries are recorded when their queue reports their removal.
        """
        self._cause = cause = settlement.cause
        channel_name = describe_channel_briefly(channel)
        self._by = by = (
            f"{SETTLEMENT_VERBS[cause]} by {channel_name}"
            if cause in SETTLEMENT_VERBS
            else f"{channel_name} {REQUEUE_CAUSES[cause]}"
        )
        for entry in settlement.entries:
            queue = entry.queue
            if queue.kind == "stream":
                self.on_stream_settle(channel, entry, cause)
            elif settlement.requeue and not queue.deleted:
                self._note(entry, "requeued", f"{by}: requeued to queue {queue.name!r}")

    def end_settlement(self) -> None:
        """Mark the end of the settlement that `begin_settlement` started."""
        self._cause = self._by = ""

    def on_stream_settle(self, channel: Channel, entry: Entry, cause: str) -> None:
        """Record that a stream delivery was settled, which does not remove it from the stream."""
        if cause in SETTLEMENT_VERBS:
            by = f"{SETTLEMENT_VERBS[cause]} by {describe_channel_briefly(channel)}"
            self._note(entry, "acked", f"{by}; remains in stream {entry.queue.name!r}")

    def on_drop(self, entry: Entry, reason: str) -> None:
        """Record that a queue is dead-lettering or dropping an entry, for an `x-death` reason."""
        queue = entry.queue
        trail = self._trail_in(entry)
        death = self._record_death(trail, queue, original_of(entry), reason)
        self._leaving = entry
        text = DEATH_TEXTS[reason].format(queue=queue.name, by=self._by)
        if death.dead_letter_exchange is None:
            text += "; discarded because there is no dead-letter exchange"
        else:
            self._pending_deaths[queue, death.message] = death
        self.recorder.add(trail, reason, text, queue.name)

    def on_remove(self, entry: Entry) -> None:
        """Record that an entry has left its queue permanently."""
        queue, consumer = entry.queue, getattr(entry, "consumer", None)
        if entry is self._leaving:
            self._leaving = None
        elif not hasattr(entry, "tag"):  # it was never delivered
            text = f"{'deleted with' if queue.deleted else 'removed from'} queue {queue.name!r}"
            if not queue.deleted:
                text += (
                    ", which was purged"
                    if queue.kind != "stream"
                    else ": purged or past its retention"
                )
            self._note(entry, "removed", text)
        elif consumer is None and self.getter is not None:
            self._record_get(self.getter, entry, " (auto-ack)")
        elif consumer is not None and consumer.no_ack:
            self.recorder.changed()  # the step is recorded on delivery
        elif queue.deleted and self._cause not in {"", "ack"}:
            text = f"{self._by}: dropped because queue {queue.name!r} was deleted"
            self._note(entry, "removed", text)
        else:
            self._note(entry, "acked", f"acked and removed from queue {queue.name!r}")

    # -- dead letters

    def _record_death(
        self, trail: Trail, queue: BaseQueue, message: Message, reason: str
    ) -> DeadMessage:
        exchange, vhost = queue.settings.dead_letter_exchange, queue.vhost.name
        death = DeadMessage(
            message,
            self.recorder.now(),
            vhost,
            queue.name,
            reason,
            dead_letter_exchange=exchange,
            number=self.recorder.changes,
        )
        trail.deaths.append(death)
        return death

    def _death_of(self, trail: Trail, queue: BaseQueue, message: Message) -> DeadMessage:
        death = self._pending_deaths.pop((queue, message), None)
        # There is no pending record when a full queue dead-letters a message that it rejected.
        return self._record_death(trail, queue, message, "maxlen") if death is None else death

    def on_dead_letter(
        self, queue: BaseQueue, message: Message, letter: Message, to: Sequence[BaseQueue]
    ) -> None:
        """Record that a message was republished to a dead-letter exchange."""
        self._incoming = letter
        vhost = queue.vhost.name
        trail = self.recorder.trail(message, vhost)
        death = self._death_of(trail, queue, message)
        death.letter, death.held = letter, to is HELD
        names = [target.name for target in to]
        death.cycle = tuple(name for name in names if is_cycle(name, letter.deaths))
        death.to = tuple(name for name in names if name not in death.cycle)
        made = self.recorder.trail(letter, vhost)
        made.death = death
        trail.letters.append(made)
        text = (
            f"dead-lettered to {describe_exchange(letter.exchange)} with routing key "
            f"{letter.routing_key!r}; {_describe_destination(letter, to, death.to, DROPPED)}"
        )
        if death.cycle:
            text += (
                f" (dead-letter cycle: skipped {describe_queues(death.cycle)}, as no consumer has "
                "rejected the message since it was there)"
            )
        self.recorder.add(made, "dead-lettered", text, queue.name)

    def on_dead_letter_dropped(self, queue: BaseQueue, message: Message, cause: str) -> None:
        """Record that a message was dropped instead of being dead-lettered."""
        vhost = queue.vhost.name
        self._death_of(self.recorder.trail(message, vhost), queue, message)
        self.recorder.note(message, vhost, "gone", f"dropped: {cause}", queue.name)


def _without(name: str, names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(each for each in names if each != name)


def _describe_destination(
    message: Message, queues: Sequence[BaseQueue], names: Sequence[str], nowhere: str
) -> str:
    """Describe where a message is going, using `nowhere` if it reaches no queue."""
    if queues is HELD:
        return f"delayed by an exchange for {parse_delay(message.headers[X_DELAY])} ms"
    return f"routed to {describe_queues(names) or nowhere}"
