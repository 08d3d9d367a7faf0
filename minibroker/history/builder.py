"""Applies the events of `observers` to the trails, and words their steps.

Events about a message that has no trail, because it is older than the history, are ignored.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..errors import NoRoute
from ..jobs.names import part_named
from ..model.dead_letter import is_cycle
from ..model.message import Death, Message
from ..model.naming import Receiver, describe_exchange, describe_queues
from ..wire.properties import X_DELAY, parse_delay
from .records import DeathRecord, Publisher, PublishRecord, Refusal, WorkerCopy
from .store import TrailStore
from .trail import QueueTrails, Step, Targets, Trail
from .worker_copies import WorkerDeliveries, ends_retry_delay, worker_copy

type Route = tuple[str, ...] | None
"""The names of a message's queues, or `None` if a delayed exchange holds it."""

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
COPY_TEXTS = {
    "failed": ("failed in attempt {}", "dead-lettered by the worker"),
    "retried": ("failed in attempt {}", "republished by the worker for a retry"),
    "renewed": ("neared the queue's delivery limit", "republished by the worker"),
}
"""For each cause of a worker's copy: the step of the original, and the first step of the copy."""
ROUTED_TO = "; routed to "


@dataclass(slots=True, eq=False)
class Source:
    """A publishing channel."""

    vhost: str
    publisher: Publisher
    description: str
    expects_confirm: bool
    last: tuple[tuple[str, str, Route], tuple[str, Targets]] | None = None
    """The exchange, routing key and route of the last publish, and its description."""


class TrailBuilder:
    """Applies events, with one method for each. Times are in seconds since the epoch."""

    publish_type: type[PublishRecord] = PublishRecord
    death_type: type[DeathRecord] = DeathRecord

    def __init__(self, store: TrailStore) -> None:
        self.store = store
        self.incoming: Trail | None = None
        """The trail of the message that is entering queues."""
        self.incoming_time = 0
        self._rejected_by = ""
        """The description of the last settlement, which the drops that follow it refer to."""
        self._dying: dict[tuple[QueueTrails, int], tuple[Trail, DeathRecord]] = {}
        """The messages that are about to be dead-lettered, by queue and `id` of the message."""
        self._worker_deliveries = WorkerDeliveries(store.index)

    def reset(self) -> None:
        """Forget the operation in progress, because some of its events were discarded."""
        self.incoming = None
        self._dying.clear()

    def _begin_routing(self, seconds: float, trail: Trail | None) -> int:
        self.incoming = trail
        self.incoming_time = time = round(seconds * 1000)
        return time

    # -- Publishing

    def published(  # noqa: PLR0913 -- the fields of the event
        self,
        seconds: float,
        message: Message,
        size: int,
        payload_bytes: int,
        source: Source,
        route: Route,
        mandatory: bool,
    ) -> None:
        """Start the trail of a published message, which is about to enter its queues."""
        store, vhost = self.store, source.vhost
        trail = store.find_trail(message) or store.add_trail(message, vhost, size, payload_bytes)
        time = self._begin_routing(seconds, trail)
        trail.published = self.publish_type(
            message,
            time,
            vhost,
            route or (),
            route is None,
            mandatory,
            source.expects_confirm,
            source.description,
            {},
            source.publisher,
        )
        if route is None:
            store.add_delayed(trail)
        text, targets = _describe_publish(message, source, route)
        step = Step(time, "published", text, "", 0, False, targets)
        if not trail.steps:
            store.add(trail, step)
            return
        # A direct reply, or a fault, was recorded before the publish.
        if any(each.what == "delivered" for each in trail.steps):
            step.text = f"{targets.before}; delivered immediately to a direct reply-to address"
        store.add(trail, step)
        trail.steps.insert(0, trail.steps.pop())
        step.number = trail.steps[1].number

    def publish_refused(
        self, seconds: float, content: tuple[Message, int, int], source: Source, refusal: Refusal
    ) -> None:
        """Record a refused message. `content` is the message, its size and its body size."""
        message, size, payload_bytes = content
        trail = self.store.add_trail(message, source.vhost, size, payload_bytes)
        trail.refusal = refusal
        self._note(trail, seconds, "sent", f"sent {_describe_address(message, source)}")
        self._note(trail, seconds, "error", "refused by the broker, and not published")

    def omitted(self, seconds: float) -> None:
        """Note a publish that is not recorded, so that its entries get no trail."""
        self.incoming = None

    def returned(self, seconds: float) -> None:
        """Record that the incoming message was returned to its publisher."""
        text = f"returned to its publisher: {NoRoute.reply_code} {NoRoute.reply_name}"
        self._note(self.incoming, seconds, "returned", text)

    def released(self, seconds: float, exchange: str, held: Message, route: Route) -> None:
        """Record that an exchange released a delayed message."""
        trail = self.store.find_delayed(held)
        time = self._begin_routing(seconds, trail)
        if trail is None:
            return
        if trail.published is not None:
            trail.published.held = False
            trail.published.queues += route or ()
        elif trail.death is not None:
            trail.death.held = False
            trail.death.to += route or ()
        text, targets = _with_destination(f"released by {describe_exchange(exchange)}", held, route)
        self.store.add(trail, Step(time, "released", text, targets=targets))

    def delay_dropped(self, seconds: float, exchange: str, held: Message, cancelled: bool) -> None:
        """Record that a delayed message was cancelled, or else deleted with its exchange."""
        trail = self.store.find_delayed(held)
        if trail is not None and (sent := trail.published or trail.death) is not None:
            sent.held = False
        text = f"dropped when {describe_exchange(exchange)}, which was delaying it, was deleted"
        if cancelled:
            text = f"cancelled while {describe_exchange(exchange)} was delaying it"
        self._note(trail, seconds, "removed", text)

    def vhost_deleted(self, _seconds: float, vhost: str) -> None:
        """Discard the history of a virtual host."""
        self.store.forget(vhost)

    # -- In queues

    def _note(
        self, trail: Trail | None, seconds: float, what: str, text: str, queue: str = ""
    ) -> None:
        if trail is not None:
            self.store.add(trail, Step(round(seconds * 1000), what, text, queue))

    def entered(self, queue: QueueTrails, seq: int) -> None:
        """Record that the incoming message entered a queue."""
        trail = self.incoming
        if trail is not None and trail.stored:
            queue.put(seq, trail)
            if trail.published is not None and not trail.message.exchange:
                self._link_worker_copy(trail, queue.name)
            self.store.add(
                trail, Step(self.incoming_time, "entered", queue.entered_text, queue.name)
            )

    def refused(self, seconds: float, queue: QueueTrails, key: int, exchange: str | None) -> None:
        """Record that a full queue rejected the incoming message, and may dead-letter it."""
        trail = self.incoming
        if trail is None:
            return
        text = f"rejected by queue {queue.name!r}, which is full"
        trail.record_refusal(queue.name, text)
        self._note(trail, seconds, "refused", text, queue.name)
        if exchange is not None:
            self._record_death(trail, seconds, queue, key, "maxlen", exchange)

    def delivered(
        self, seconds: float, queue: QueueTrails, seq: int, to: Receiver, redelivered: bool
    ) -> None:
        """Record a delivery to a consumer."""
        if seq in queue.entries:
            if to.is_worker:
                queue.has_worker = True
                self._worker_deliveries.add(queue.entries[seq], queue.name)
            self._deliver(seconds, queue, seq, to.delivery_text, to.no_ack, redelivered)

    def fetched(
        self, seconds: float, queue: QueueTrails, seq: int, by: str, no_ack: bool, again: bool
    ) -> None:
        """Record a delivery by `basic.get`."""
        if seq in queue.entries:
            if not no_ack:  # a busy worker cancels its consumer, and fetches instead
                self._worker_deliveries.add(queue.entries[seq], queue.name)
            text = f"fetched from queue {queue.name!r} by {by}{' (auto-ack)' if no_ack else ''}"
            self._deliver(seconds, queue, seq, text, no_ack, again)

    def _deliver(
        self, seconds: float, queue: QueueTrails, seq: int, text: str, no_ack: bool, again: bool
    ) -> None:
        trail = queue.entries[seq]
        if no_ack:
            queue.take(seq)
        elif not queue.is_stream:
            queue.unacked.add(seq)
        if again:
            text += ", redelivered"
        self.store.add(trail, Step(round(seconds * 1000), "delivered", text, queue.name, 0, no_ack))

    def replied(self, seconds: float, queue: QueueTrails, message: Message, to: Receiver) -> None:
        """Record the delivery of a direct reply."""
        store, size = self.store, len(message.body)
        trail = store.find_trail(message) or store.add_trail(message, queue.vhost, size, size)
        time = round(seconds * 1000)
        store.add(trail, Step(time, "delivered", to.delivery_text, queue.name, auto_ack=True))

    def renumbered(self, _seconds: float, queue: QueueTrails, seq: int, new: int) -> None:
        """Follow an entry to its new sequence number."""
        unacked = seq in queue.unacked
        trail = queue.take(seq)
        if trail is not None:
            queue.put(new, trail)
            if unacked:
                queue.unacked.add(new)

    # -- Leaving queues

    def acked(self, seconds: float, queue: QueueTrails, seq: int) -> None:
        """Record an ack, which removes the entry."""
        trail = queue.take(seq)
        if trail is not None:
            self.store.add(
                trail, Step(round(seconds * 1000), "acked", queue.acked_text, queue.name)
            )

    def settled(
        self,
        seconds: float,
        queue: QueueTrails,
        numbers: list[int],
        channel: str,
        how: tuple[str, bool, bool],
    ) -> None:
        """Record a settlement. `how` is its cause, its `requeue` flag, and whether the queue has
        been deleted.
        """
        cause, requeue, queue_deleted = how
        name, verb = queue.name, SETTLEMENT_VERBS.get(cause)
        by = f"{verb} by {channel}" if verb else f"{channel} {REQUEUE_CAUSES[cause]}"
        self._rejected_by = by
        for seq in filter(queue.entries.__contains__, numbers):
            if queue.is_stream:
                trail = queue.entries[seq] if verb else None
                self._note(trail, seconds, "acked", f"{by}; remains in stream {name!r}", name)
            elif cause == "ack":
                self.acked(seconds, queue, seq)
            elif queue_deleted:
                text = f"{by}: dropped because queue {name!r} was deleted"
                self._note(queue.take(seq), seconds, "removed", text, name)
            elif requeue:
                queue.unacked.discard(seq)
                text = f"{by}: requeued to queue {name!r}"
                self._note(queue.entries[seq], seconds, "requeued", text, name)

    def moved(
        self, seconds: float, queue: QueueTrails, seq: int, to: tuple[str, ...], stays: bool
    ) -> None:
        """Record that a message was manually moved, copied or deleted."""
        trail = queue.entries.get(seq) if stays else queue.take(seq)
        time = self._begin_routing(seconds, trail)
        if trail is None:
            return
        what = "copied" if stays else "moved" if to else "deleted"
        targets = Targets(to, f"manually {what} from queue {queue.name!r}", " to ")
        text = f"{targets.before} to {describe_queues(to)}" if to else targets.before
        self.store.add(trail, Step(time, what, text, queue.name, targets=targets))

    def trimmed(self, seconds: float, queue: QueueTrails, seq: int) -> None:
        """Record that a stream removed an entry."""
        if seq in queue.entries:
            text = f"removed from queue {queue.name!r}: purged or past its retention"
            self._note(queue.take(seq), seconds, "removed", text, queue.name)

    def purged(self, seconds: float, queue: QueueTrails, deleted: bool) -> None:
        """Record that a queue's ready entries were removed by a purge or with the queue."""
        if deleted:
            text = f"deleted with queue {queue.name!r}"
        else:
            how = ": purged or past its retention" if queue.is_stream else ", which was purged"
            text = f"removed from queue {queue.name!r}{how}"
        for seq in [each for each in queue.entries if each not in queue.unacked]:
            self._note(queue.take(seq), seconds, "removed", text, queue.name)

    # -- A worker's retries and dead letters

    def _link_worker_copy(self, trail: Trail, target: str) -> None:
        """If a worker's copy is entering its queue, add it to the journey of its original.

        A copy that no queue accepts replaces nothing, and the worker publishes another one.
        """
        copy = labelled = worker_copy(trail.message)
        if copy is None and (part := part_named(target)).role == "dead":
            copy = WorkerCopy("failed", part.work_queue, 0, None)  # the headers did not fit
        if copy is None or trail.count("entered"):
            return
        original = self._worker_deliveries.take_original(trail, copy)
        if not (labelled or (original and any(each.has_worker for each, _ in original.entries))):
            return
        trail.copy = copy
        trail.ensure_journey()
        before, action = COPY_TEXTS[copy.cause]
        first = trail.steps[0]
        first.text, first.targets = _with_destination(action, trail.message, (target,))
        if copy.cause == "failed":
            first.what, first.queue = "dead-lettered", copy.queue
            self._record_worker_death(original or trail, trail, copy.queue, target)
        if original is not None:
            original.adopt(trail)
            text = before = before.format(copy.attempt) if labelled else "failed"
            if copy.failure is not None:
                text += f": {copy.failure.headline}"
            # Only a user who may read the copy may see its exception.
            targets = Targets((), before, "", (target,))
            step = Step(first.time, copy.cause, text, copy.queue, targets=targets)
            self.store.add(original, step)
            step.number = first.number  # the failure precedes the copy

    def _record_worker_death(self, original: Trail, letter: Trail, queue: str, to: str) -> None:
        death = letter.death = self.death_type(
            original.message, self.incoming_time, letter.vhost, queue, "rejected", letter.message
        )
        death.to, death.number, death.by_worker = (to,), self.store.changes, True
        original.deaths += (death,)

    # -- Dead letters

    def dropped(
        self,
        seconds: float,
        queue: QueueTrails,
        seq: int,
        key: int,
        reason: str,
        exchange: str | None,
    ) -> None:
        """Record that a queue is dead-lettering or dropping an entry, for an `x-death` reason."""
        trail = queue.take(seq)
        if trail is None:
            return
        self._record_death(trail, seconds, queue, key, reason, exchange)
        text = DEATH_TEXTS[reason].format(queue=queue.name, by=self._rejected_by)
        if exchange is None:
            text += "; discarded because there is no dead-letter exchange"
        self._note(trail, seconds, reason, text, queue.name)

    def held(self, seconds: float, queue: QueueTrails, seq: int, reason: str, cause: str) -> None:
        """Record that a queue holds a dead letter until every target has accepted it."""
        trail, name = queue.entries.get(seq), queue.name
        queue.unacked.discard(seq)
        text = DEATH_TEXTS[reason].format(queue=name, by=self._rejected_by)
        self._note(trail, seconds, reason, text, name)
        self._note(
            trail, seconds, "held", f"held as a dead letter by queue {name!r}: {cause}", name
        )

    def held_released(
        self, seconds: float, queue: QueueTrails, seq: int, death: tuple[int, str, str], stays: bool
    ) -> None:
        """Record the death of a held dead letter. `death` is its key, reason and exchange."""
        trail = queue.entries.get(seq) if stays else queue.take(seq)
        if trail is not None:
            self._record_death(trail, seconds, queue, *death)

    def held_dropped(self, seconds: float, queue: QueueTrails, seq: int, cause: str) -> None:
        """Record that a held dead letter was removed without being forwarded."""
        text = f"dropped by queue {queue.name!r}: {cause}"
        self._note(queue.take(seq), seconds, "gone", text, queue.name)

    def _record_death(
        self,
        trail: Trail,
        seconds: float,
        queue: QueueTrails,
        key: int,
        reason: str,
        exchange: str | None,
    ) -> None:
        death = self.death_type(
            trail.message, round(seconds * 1000), queue.vhost, queue.name, reason
        )
        death.dead_letter_exchange, death.number = exchange, self.store.changes
        trail.deaths += (death,)
        if exchange is not None:
            self._dying[queue, key] = trail, death

    def dead_lettered(
        self,
        seconds: float,
        queue: QueueTrails,
        key: int,
        content: tuple[Message, int, int],
        deaths: tuple[Death, ...],
        route: Route,
    ) -> None:
        """Start the trail of a dead letter. `content` is the letter, its size and its body size."""
        letter, size, payload_bytes = content
        trail = self.store.add_trail(letter, queue.vhost, size, payload_bytes)
        time = self._begin_routing(seconds, trail)
        parent, death = self._dying.pop((queue, key), (None, None))
        if death is None:
            reason = next((each.reason for each in deaths if each.queue == queue.name), "")
            death = self.death_type(letter, time, queue.vhost, queue.name, reason)
            death.dead_letter_exchange = letter.exchange
        if parent is not None and parent.stored:
            parent.adopt(trail)
        trail.death, death.letter, death.held = death, letter, route is None
        if route is None:
            self.store.add_delayed(trail)
        death.cycle = tuple(name for name in route or () if is_cycle(name, deaths))
        death.to = tuple(name for name in route or () if name not in death.cycle)
        if ends_retry_delay(death):
            text, targets = _with_destination(
                "released after the delay", letter, route and death.to
            )
            self.store.add(trail, Step(time, "released", text, targets=targets))
            return
        before = (
            f"dead-lettered to {describe_exchange(letter.exchange)} with routing key "
            f"{letter.routing_key!r}"
        )
        text, targets = _with_destination(before, letter, route and death.to)
        if death.cycle:
            targets.skipped = death.cycle
            text += (
                f" (dead-letter cycle: skipped {describe_queues(death.cycle)}, as no consumer has "
                "rejected the message since it was there)"
            )
        self.store.add(trail, Step(time, "dead-lettered", text, queue.name, targets=targets))

    def not_dead_lettered(self, seconds: float, queue: QueueTrails, key: int, cause: str) -> None:
        """Record that a message was dropped instead of being dead-lettered."""
        trail, _ = self._dying.pop((queue, key), (None, None))
        self._note(trail, seconds, "gone", f"dropped: {cause}", queue.name)


def _describe_address(message: Message, source: Source) -> str:
    return (
        f"to {describe_exchange(message.exchange)} with routing key {message.routing_key!r} "
        f"by {source.description}"
    )


def _describe_publish(message: Message, source: Source, route: Route) -> tuple[str, Targets]:
    """Describe a publish. Consecutive similar messages share the result."""
    key = message.exchange, message.routing_key, route
    if source.last is None or source.last[0] != key or route is None:
        before = f"published {_describe_address(message, source)}"
        source.last = key, _with_destination(before, message, route, "no queue (unroutable)")
    return source.last[1]


def _with_destination(
    before: str, message: Message, route: Route, nowhere: str = "no queue (dropped)"
) -> tuple[str, Targets]:
    """Append where a message is going to a text, using `nowhere` if it reaches no queue."""
    targets = Targets(route or (), before, ROUTED_TO)
    if route is None:
        delay = parse_delay(message.headers[X_DELAY])
        return f"{before}; delayed by an exchange for {delay} ms", targets
    return f"{before}{ROUTED_TO}{describe_queues(route) or nowhere}", targets
