"""What happened to every message of a broker, for those who ask later.

Told by the model (`Watcher`), by channels and by outboxes, under the broker's lock; read under it,
too.
"""

from __future__ import annotations

import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING

from ...model.dead_letter import is_cycle
from ...model.exchanges.delayed import X_DELAY, milliseconds_in
from ...model.naming import (
    exchange_name,
    name_of_channel,
    name_of_consumer,
    number_of_channel,
    queue_names,
)
from ...model.routing import HELD
from ..seen import DeadMessage, PublishedMessage, original_of, ready_entries
from .memory import Memory, place_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from ...broker.broker import Broker
    from ...events import Returned
    from ...model.channel import Channel
    from ...model.exchanges import Exchange
    from ...model.message import Message
    from ...model.queues import BaseQueue, Entry
    from ...model.settlement import Settlement
    from .trail import Trail

WAYS = {
    "expired": "expired in queue {queue!r}",
    "rejected": "{by} without requeue, out of queue {queue!r}",
    "maxlen": "dropped by queue {queue!r}, which was too full",
    "delivery_limit": "dropped by queue {queue!r}, as it came back too often",
}
ANSWERS = {"ack": "acked", "nack": "nacked", "reject": "rejected"}
ENDS = {
    "lost": "ended",
    "recover": "asked for all of its own",
    "unseen": "ended a consumer that had not seen it",
}
GONE = "no queue: it is gone"


class Recorder(Memory):
    """See the module. Not thread-safe: the broker's lock is held around every call."""

    def __init__(self, now: Callable[[], int], lock: threading.RLock) -> None:
        super().__init__(now, lock)
        self.getter: Channel | None = None
        """The channel that gets the head of a queue just now."""
        self._cause = self._by = ""
        """Why deliveries are settled just now, where it is no single ack, and the same in words."""
        self._coming: Message | None = None
        """What went into its queues last, or is about to."""
        self._leaving: Entry | None = None
        """What was given up, and is about to leave its queue."""
        self._given_up: dict[tuple[BaseQueue, Message], DeadMessage] = {}
        """What is about to be dead-lettered."""

    # -- publishing

    def published(
        self,
        channel: Channel,
        message: Message,
        queues: tuple[BaseQueue, ...],
        mandatory: bool,
    ) -> None:
        """A channel published a message, which is going into these queues."""
        self._coming = message
        vhost, by = channel.vhost.name, name_of_channel(channel)
        names = tuple(queue.name for queue in queues)
        heard = channel.confirms or channel.transaction is not None
        trail = self.trail(message, vhost)
        before = list(trail.steps)
        trail.published = PublishedMessage(
            message, self.now(), vhost, names, queues is HELD, mandatory, heard, by
        )
        to = _to(message, queues, names, "no queue: it is unroutable")
        if any(step.what == "delivered" for step in before):
            to = "went to a direct reply-to address at once"
        text = (
            f"published to {exchange_name(message.exchange)} with routing key "
            f"{message.routing_key!r} by {by}; {to}"
        )
        self.add(trail, "published", text)
        if before:  # a direct reply of RabbitMQ 3, or a fault of the test: told already
            trail.steps.insert(0, trail.steps.pop())
            trail.steps[0].number = before[0].number

    def returned(self, event: Returned) -> None:
        """A mandatory message goes back to its publisher."""
        text = f"returned to its publisher: {event.reply_code} {event.reply_text}"
        self.note(event.message, event.channel.vhost.name, "returned", text)

    def refused(self, queue: BaseQueue, message: Message) -> None:
        """See `Watcher`."""
        text = f"refused by queue {queue.name!r}, which is full"
        trail = self.trail(message, queue.vhost.name)
        self._keep_out(trail, queue.name, text)
        self.add(trail, "refused", text, queue.name)

    def dropped(self, message: Message, vhost: str, how: str) -> None:
        """What was published enters none of its queues: a fault of the test has `refused` it, or
        it is `lost`.
        """
        trail = self.trail(message, vhost)
        text = f"{how} by a fault of the test"
        for name in () if trail.published is None else trail.published.queues:
            self._keep_out(trail, name, f"{text}, on its way to queue {name!r}")
        self.add(trail, "lost", f"{text}: it entered no queue")

    def _keep_out(self, trail: Trail, queue: str, why: str) -> None:
        """A queue did not take a message that was routed to it."""
        if any(step.what == "entered" and step.queue == queue for step in trail.steps):
            return  # one that came twice, by a fault, is there once
        if trail.published is not None:
            trail.published.queues = _without(queue, trail.published.queues)
            trail.published.refusals[queue] = why
        elif trail.death is not None:
            trail.death.to = _without(queue, trail.death.to)
            trail.death.refusals[queue] = why

    def released(
        self,
        vhost: str,
        exchange: Exchange,
        held: Message,
        message: Message,
        to: Sequence[BaseQueue],
    ) -> None:
        """See `Watcher`."""
        self._coming = message
        names = tuple(queue.name for queue in to)
        trail = self.trail(held, vhost)
        self.name(trail, message)
        if trail.published is not None:
            trail.published.held = False
            trail.published.queues += names
        elif trail.death is not None:
            trail.death.held = False
            trail.death.to += names
        text = f"let go by {exchange_name(exchange.name)}; {_to(message, to, names, GONE)}"
        self.add(trail, "released", text)

    def moved(self, entry: Entry, message: Message, to: Sequence[BaseQueue], stays: bool) -> None:
        """See `Watcher`."""
        queue, trail = entry.queue, self._trail_in(entry)
        what = "copied" if stays else "moved" if to else "deleted"
        where = f" to {queue_names([each.name for each in to])}" if to else ""
        self.add(trail, what, f"{what} from queue {queue.name!r}{where} by hand", queue.name)
        if not stays:
            self._leaving = entry
        self._coming = message
        self.name(trail, message)

    def annotated(self, entry: Entry, message: Message) -> None:
        """See `Watcher`."""
        self.name(self._trail_in(entry), message)

    def lost(self, vhost: str, exchange: str, held: Sequence[Message]) -> None:
        """An exchange was deleted that held messages."""
        for message in held:
            trail = self.trail(message, vhost)
            if trail.published is not None:
                trail.published.held = False
            text = f"gone with {exchange_name(exchange)}, which held it and was deleted"
            self.add(trail, "removed", text)

    # -- in queues

    def _trail_in(self, entry: Entry) -> Trail:
        queue = entry.queue
        return self.known_in(entry) or self.trail(original_of(entry), queue.vhost.name)

    def entered(self, entry: Entry) -> None:
        """See `Ledger`."""
        queue, coming = entry.queue, self._coming
        message = original_of(entry)
        if coming is not None and message.body is coming.body and not self.known(message):
            self.name(self.trail(coming, queue.vhost.name), message)  # the log keeps a copy
        trail = self.trail(message, queue.vhost.name)
        if queue.place is not None:
            self.name(trail, place_of(entry))
        self.add(trail, "entered", f"entered queue {queue.name!r}", queue.name)

    def handed(self, entry: Entry) -> None:
        """See `Ledger`; of consumers `delivered` tells more."""
        if self.getter is not None and entry.consumer is None:
            self._taken(self.getter, entry, "")

    def delivered(self, entry: Entry) -> None:
        """A consumer gets an entry."""
        queue, consumer = entry.queue, entry.consumer
        assert consumer is not None
        self.was_read(queue.vhost.name, queue.name)
        text = f"delivered from queue {queue.name!r} to {name_of_consumer(consumer)}"
        if consumer.no_ack:
            text += ", which does not ack"
        if entry.redelivered:
            text += ", redelivered"
        self.add(self._trail_in(entry), "delivered", text, queue.name)

    def _taken(self, channel: Channel, entry: Entry, how: str) -> None:
        queue = entry.queue
        self.was_read(queue.vhost.name, queue.name)
        text = f"got from queue {queue.name!r} by {name_of_channel(channel)}{how}"
        text += ", redelivered" if entry.redelivered else ""
        self.add(self._trail_in(entry), "delivered", text, queue.name)

    # -- out of queues

    def settling(self, channel: Channel, settlement: Settlement) -> None:
        """Deliveries of a channel are about to be settled, until `settled`.

        `left` and `given_up` tell what comes of those that do not go back.
        """
        self._cause = cause = settlement.cause
        who = number_of_channel(channel)
        self._by = by = f"{ANSWERS[cause]} by {who}" if cause in ANSWERS else f"{who} {ENDS[cause]}"
        for entry in settlement.entries:
            queue = entry.queue
            if queue.kind == "stream":
                self.answered(channel, entry, cause)
            elif settlement.requeue and not queue.deleted:
                text = f"{by}: back in queue {queue.name!r}"
                self.add(self._trail_in(entry), "requeued", text, queue.name)

    def settled(self) -> None:
        """They are."""
        self._cause = self._by = ""

    def answered(self, channel: Channel, entry: Entry, cause: str) -> None:
        """A delivery of a stream is settled, which changes nothing for the stream."""
        if cause in ANSWERS:
            queue = entry.queue
            text = (
                f"{ANSWERS[cause]} by {number_of_channel(channel)}; stream {queue.name!r} keeps it"
            )
            self.add(self._trail_in(entry), "acked", text, queue.name)

    def given_up(self, entry: Entry, reason: str) -> None:
        """See `Watcher`."""
        queue = entry.queue
        trail = self._trail_in(entry)
        death = self._died(trail, queue, original_of(entry), reason)
        self._leaving = entry
        text = WAYS[reason].format(queue=queue.name, by=self._by)
        if death.wanted is None:
            text += "; there is no dead-letter exchange: it is gone"
        else:
            self._given_up[queue, death.message] = death
        self.add(trail, reason, text, queue.name)

    def left(self, entry: Entry) -> None:
        """See `Ledger`."""
        queue, consumer = entry.queue, getattr(entry, "consumer", None)
        if entry is self._leaving:
            self._leaving = None
        elif not hasattr(entry, "tag"):  # it was never handed out
            text = f"{'deleted with' if queue.deleted else 'removed from'} queue {queue.name!r}"
            if not queue.deleted:
                text += ", which was purged" if queue.kind != "stream" else ": purged, or too old"
            self.add(self._trail_in(entry), "removed", text, queue.name)
        elif consumer is None and self.getter is not None:
            self._taken(self.getter, entry, ", which does not ack")
        elif consumer is not None and consumer.no_ack:
            self.changed()  # `delivered` tells of it
        elif queue.deleted and self._cause not in {"", "ack"}:
            text = f"{self._by}: gone with queue {queue.name!r}, which was deleted"
            self.add(self._trail_in(entry), "removed", text, queue.name)
        else:
            text = f"acked, and out of queue {queue.name!r}"
            self.add(self._trail_in(entry), "acked", text, queue.name)

    # -- dead letters

    def _died(self, trail: Trail, queue: BaseQueue, message: Message, reason: str) -> DeadMessage:
        wanted, vhost = queue.settings.dead_letter_exchange, queue.vhost.name
        death = DeadMessage(
            message, self.now(), vhost, queue.name, reason, wanted=wanted, number=self.changes
        )
        trail.deaths.append(death)
        return death

    def _death_of(self, trail: Trail, queue: BaseQueue, message: Message) -> DeadMessage:
        death = self._given_up.pop((queue, message), None)
        # Without one a full queue dead-letters what it refuses.
        return self._died(trail, queue, message, "maxlen") if death is None else death

    def dead_lettered(
        self, queue: BaseQueue, message: Message, letter: Message, to: Sequence[BaseQueue]
    ) -> None:
        """See `Watcher`."""
        self._coming = letter
        vhost = queue.vhost.name
        trail = self.trail(message, vhost)
        death = self._death_of(trail, queue, message)
        death.letter, death.held = letter, to is HELD
        names = [target.name for target in to]
        death.cycle = tuple(name for name in names if is_cycle(name, letter.deaths))
        death.to = tuple(name for name in names if name not in death.cycle)
        made = self.trail(letter, vhost)
        made.death = death
        trail.letters.append(made)
        text = (
            f"dead-lettered to {exchange_name(letter.exchange)} with routing key "
            f"{letter.routing_key!r}; {_to(letter, to, death.to, GONE)}"
        )
        if death.cycle:
            text += f" ({queue_names(death.cycle)} had it already, and nobody rejected it since)"
        self.add(made, "dead-lettered", text, queue.name)

    def undeliverable(self, queue: BaseQueue, message: Message, exchange: str) -> None:
        """See `Watcher`."""
        vhost = queue.vhost.name
        self._death_of(self.trail(message, vhost), queue, message)
        text = f"gone: there is no dead-letter exchange {exchange!r}"
        self.note(message, vhost, "gone", text, queue.name)


def _without(name: str, names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(each for each in names if each != name)


def _to(message: Message, queues: Sequence[BaseQueue], names: Sequence[str], nowhere: str) -> str:
    """Where a message goes now, in words."""
    if queues is HELD:
        return f"an exchange holds it for {milliseconds_in(message.headers[X_DELAY])} ms"
    return f"goes to {queue_names(names) or nowhere}"


@contextmanager
def set_back(broker: Broker, recorder: Recorder, why: str) -> Iterator[None]:
    """Remember only which messages are in other queues afterwards, and `why`: not how that came.

    What became of a message while a broker is emptied and filled is nobody's doing but the test's.
    """
    with broker.host.guard:
        vhosts = broker.vhosts.values()
        unacked = _places(recorder, (entry for vhost in vhosts for entry in vhost.handed_out()))
        ready = _places(recorder, _ready(broker))
    with recorder.aside():
        yield
    with broker.host.guard:
        after = _places(recorder, _ready(broker))
        for trail, queue in {**unacked, **ready}:
            if (trail, queue) not in after:
                recorder.add(trail, "removed", f"gone from queue {queue!r}: {why}", queue)
        for trail, queue in after:
            if (trail, queue) not in ready:
                recorder.add(trail, "restored", f"back in queue {queue!r}: {why}", queue)


def _ready(broker: Broker) -> Iterator[Entry]:
    for vhost in broker.vhosts.values():
        for queue in vhost.queues.values():
            yield from ready_entries(queue)


def _places(recorder: Recorder, entries: Iterable[Entry]) -> dict[tuple[Trail, str], None]:
    """Which messages are in which queues, of those that are remembered."""
    found: dict[tuple[Trail, str], None] = {}
    for entry in entries if recorder.trails else ():
        trail = recorder.known_in(entry)
        if trail is not None:
            found[trail, entry.queue.name] = None
            if entry.queue.place is not None:  # what came back to a quorum queue has a new one
                recorder.name(trail, place_of(entry))
    return found
