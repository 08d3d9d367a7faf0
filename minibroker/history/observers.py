"""Converts the model's reports to events for `TrailBuilder`.

An event may be applied much later, so it contains only values that do not change, and no entry,
queue or channel. That also keeps messages outside the history from staying in memory. Publish,
enqueue, deliver and ack are on the broker's hot path: each is one call that extends one list.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ..common.control_traffic import is_control_exchange
from ..errors import AMQPError, NotFound
from ..model.channel import Channel
from ..model.message import Message
from ..model.message_size import DECODED_FACTOR, estimate_properties
from ..model.naming import describe_channel, describe_channel_briefly, storable_text
from ..model.observers import Observer, PublishObserver, QueueObserver
from ..model.queues import BaseQueue, Entry
from ..model.routing import HELD
from ..model.settlement import Settlement
from ..wire.amqp.encoded_properties import EncodedProperties
from ..wire.properties import PLAIN
from .buffer import CHUNK_VALUES, Event, EventBuffer
from .builder import Route, Source, TrailBuilder
from .records import Publisher, Refusal
from .trail import ExclusiveName, QueueTrails

TRUNCATED_BODY = 64 << 10
"""The number of bytes that are stored of a body that is too large for the history."""

_published = TrailBuilder.published
_entered = TrailBuilder.entered
_delivered = TrailBuilder.delivered
_acked = TrailBuilder.acked


def route_of(queues: Sequence[BaseQueue]) -> Route:
    """Return the names of the queues, or `None` if a delayed exchange holds the message."""
    return None if queues is HELD else tuple([_name_of(queue) for queue in queues])


def _name_of(queue: BaseQueue) -> str:
    if queue.owner is None:
        return queue.name
    name = ExclusiveName(queue.name)
    name.user = queue.owner.user
    return name


class HistoryObserver(Observer):
    """The observer of a broker with a message history.

    Args:
        buffer: The buffer whose open chunk is accounted for.
        record: Receives each event.
        seconds: Returns the current time, in seconds since the epoch.
    """

    max_heartbeats: float = 500
    """The number of Celery's heartbeats to record per channel. An idle worker sends one every two
    seconds, and would evict all other messages within hours.
    """

    def __init__(
        self, buffer: EventBuffer, record: Callable[[Event], None], seconds: Callable[[], float]
    ) -> None:
        self.buffer = buffer
        self.record = record
        self.seconds = seconds
        self.queue_owners: set[str] = set()
        """The users that have had an exclusive queue."""

    def emit(self, method: Callable[..., None], *arguments: object) -> None:
        """Record an event with the current time. For events outside the hot path."""
        self.record((method, self.seconds(), *arguments))
        if self.buffer.room < 0 or len(self.buffer.events) > CHUNK_VALUES:
            self.buffer.close_chunk()

    def storable(self, message: Message) -> Message:
        """Return the message, or a truncated copy if it would displace most of the history."""
        if len(message.body) <= self.buffer.max_body:
            return message
        body = message.body[: min(TRUNCATED_BODY, self.buffer.max_body)]
        return Message(message.exchange, message.routing_key, message.properties, body)

    def borrow(self, message: Message) -> Message:
        """Account for a message that an event refers to without adding it to the history."""
        size = len(message.body) + estimate_properties(message.properties)
        self.buffer.borrowed += size
        self.buffer.room -= size
        return message

    def for_queue(self, queue: BaseQueue) -> QueueObserver:
        """Return the observer of a new queue."""
        return (HistoryQueueObserver if queue.stores_messages else ReplyObserver)(self, queue)

    def for_publisher(self, channel: Channel) -> PublishObserver:
        """Return the observer of a channel's publishes, for as long as its mode is unchanged."""
        buffer, record, seconds = self.buffer, self.record, self.seconds
        events, max_body, source = buffer.events, buffer.max_body, _source_of(channel)
        last_queues: tuple[BaseQueue, ...] = ()
        last_route: Route = ()
        last_properties, last_estimate = PLAIN, 0
        heartbeats = 0

        def on_publish(message: Message, queues: tuple[BaseQueue, ...], mandatory: bool) -> None:
            nonlocal last_queues, last_route, last_properties, last_estimate, heartbeats
            if message.routing_key == "worker.heartbeat" and is_control_exchange(message.exchange):
                heartbeats += 1
                if heartbeats > self.max_heartbeats and not mandatory:
                    self.emit(TrailBuilder.omitted)
                    return
            if len(queues) == 1:
                route = queues[0].observer.route  # type: ignore[union-attr]  # from `for_queue`
            else:
                if queues != last_queues or not queues:  # `HELD` equals `()`
                    last_queues, last_route = queues, route_of(queues)
                route = last_route
            properties = message.properties
            if type(properties) is EncodedProperties:  # `estimate_properties`, inlined
                properties_bytes = DECODED_FACTOR * len(properties.encoded or b"")
            else:
                if properties is not last_properties:
                    last_properties, last_estimate = properties, estimate_properties(properties)
                properties_bytes = last_estimate
            length = len(message.body)
            if length > max_body:
                message = self.storable(message)
                size = len(message.body) + properties_bytes
            else:
                size = length + properties_bytes
            record((_published, seconds(), message, size, length, source, route, mandatory))
            buffer.messages += 1
            buffer.room = room = buffer.room - size
            if room < 0 or len(events) > CHUNK_VALUES:
                buffer.close_chunk()

        return on_publish

    def on_refuse(self, channel: Channel, message: Message, size: int, error: AMQPError) -> None:
        """Record a message that the broker refuses with an error."""
        message, source = self.storable(message), _source_of(channel)
        text = storable_text(error._description)
        refusal = error._refusal = Refusal(text, isinstance(error, NotFound), source.publisher)
        texts = len(text) + len(message.exchange) + len(message.routing_key)
        stored = len(message.body) + estimate_properties(message.properties) + texts
        self.buffer.messages += 1
        self.buffer.room -= stored
        self.emit(TrailBuilder.publish_refused, (message, stored, size), source, refusal)

    def on_return(self, message: Message) -> None:
        """Record that the unroutable message that was just published is returned."""
        self.emit(TrailBuilder.returned)

    def on_delay_release(
        self, exchange: str, held: Message, message: Message, to: Sequence[BaseQueue]
    ) -> None:
        """Record that an exchange released a delayed message."""
        self.emit(TrailBuilder.released, exchange, self.borrow(held), route_of(to))

    def on_delay_drop(self, exchange: str, held: Message, cancelled: bool = False) -> None:
        """Record that a delayed message was cancelled, or else deleted with its exchange."""
        self.emit(TrailBuilder.delay_dropped, exchange, self.borrow(held), cancelled)

    def on_vhost_delete(self, vhost: str) -> None:
        """Discard a virtual host's history, so that a new one of the same name cannot read it."""
        self.emit(TrailBuilder.vhost_deleted, vhost)


def _source_of(channel: Channel) -> Source:
    connection = channel.connection
    served = connection._server_connection
    client = served and served.client_properties.get("connection_name")
    local = "in process" if connection._listed or connection.name else "HTTP API"
    publisher = Publisher(
        connection._address,
        client if isinstance(client, str) else "",
        connection.user,
        local if served is None else served.protocol,
        channel.number,
    )
    raises_without_confirms = channel._on_refused is not None
    expects_confirm = (
        channel._confirm_mode or raises_without_confirms or channel._transaction is not None
    )
    return Source(channel.vhost.name, publisher, describe_channel(channel), expects_confirm)


class HistoryQueueObserver(QueueObserver):
    """The observer of one queue. Its events identify an entry by its sequence number."""

    def __init__(self, parent: HistoryObserver, queue: BaseQueue) -> None:
        self.parent = parent
        self.queue = queue
        self.trails = QueueTrails(queue.vhost.name, _name_of(queue), queue.kind == "stream")
        self.route = (self.trails.name,)
        """The route of every message that is routed to this queue alone."""
        self._record = parent.record
        self._seconds = parent.seconds
        self._events = parent.buffer.events
        if queue.owner is not None:
            parent.queue_owners.add(queue.owner.user)

    def on_enqueue(self, entry: Entry) -> None:
        """Record that a message entered the queue."""
        self._record((_entered, self.trails, entry.seq))

    def on_overflow_reject(self, message: Message) -> None:
        """Record that the full queue rejected a message."""
        settings = self.queue.settings
        dead_letters = settings.overflow == "reject-publish-dlx"
        exchange = settings.dead_letter_exchange if dead_letters else None
        self.parent.emit(TrailBuilder.refused, self.trails, id(message), exchange)

    def on_deliver(self, entry: Entry) -> None:
        """Record a delivery to a consumer."""
        receiver = entry.consumer.receiver  # type: ignore[union-attr]  # set by the delivery
        self._record(
            (_delivered, self._seconds(), self.trails, entry.seq, receiver, entry.redelivered)
        )
        if len(self._events) > CHUNK_VALUES:
            self.parent.buffer.close_chunk()

    def on_get(self, entry: Entry, channel: Channel, no_ack: bool) -> None:
        """Record a delivery by `basic.get`."""
        how = describe_channel(channel), no_ack, entry.redelivered
        self.parent.emit(TrailBuilder.fetched, self.trails, entry.seq, *how)

    def on_ack(self, entry: Entry, channel: Channel) -> None:
        """Record a single ack."""
        if self.trails.is_stream:
            self.on_settle([entry], channel, Settlement([entry], "ack"))
            return
        self._record((_acked, self._seconds(), self.trails, entry.seq))
        if len(self._events) > CHUNK_VALUES:
            self.parent.buffer.close_chunk()

    def on_settle(self, entries: list[Entry], channel: Channel, settlement: Settlement) -> None:
        """Record that entries were acked, rejected or requeued together."""
        how = settlement.cause, settlement.requeue, self.queue.deleted
        is_plain_ack = settlement.cause == "ack" and not self.trails.is_stream
        by = "" if is_plain_ack else describe_channel_briefly(channel)  # not part of an ack's step
        numbers = [entry.seq for entry in entries]
        self.parent.emit(TrailBuilder.settled, self.trails, numbers, by, how)

    def on_replace(self, entry: Entry, new: Entry) -> None:
        """Record that an entry has a new sequence number."""
        self.parent.emit(TrailBuilder.renumbered, self.trails, entry.seq, new.seq)

    def on_drop(self, entry: Entry, reason: str) -> None:
        """Record that the queue is dead-lettering or dropping an entry."""
        key, exchange = (
            id(self.queue.original_message(entry)),
            self.queue.settings.dead_letter_exchange,
        )
        self.parent.emit(TrailBuilder.dropped, self.trails, entry.seq, key, reason, exchange)

    def on_hold(self, entry: Entry, reason: str, cause: str) -> None:
        """Record that the queue holds a dead letter."""
        self.parent.emit(TrailBuilder.held, self.trails, entry.seq, reason, cause)

    def on_held_release(self, entry: Entry, reason: str, stays: bool) -> None:
        """Record that the queue is forwarding a held dead letter."""
        key = id(self.queue.original_message(entry))
        death = key, reason, self.queue.settings.dead_letter_exchange or ""
        self.parent.emit(TrailBuilder.held_released, self.trails, entry.seq, death, stays)

    def on_held_drop(self, entry: Entry, cause: str) -> None:
        """Record that the queue removed a held dead letter without forwarding it."""
        self.parent.emit(TrailBuilder.held_dropped, self.trails, entry.seq, cause)

    def on_dead_letter(self, message: Message, letter: Message, to: Sequence[BaseQueue]) -> None:
        """Record that a message was republished to a dead-letter exchange."""
        parent, stored = self.parent, self.parent.storable(letter)
        # Encoded properties are not available yet, and measuring the headers would be too slow.
        size = len(stored.body) + estimate_properties(message.properties)
        parent.buffer.messages += 1
        parent.buffer.room -= size
        content = stored, size, len(letter.body)
        route = letter.deaths, route_of(to)
        parent.emit(TrailBuilder.dead_lettered, self.trails, id(message), content, *route)

    def on_dead_letter_dropped(self, message: Message, cause: str) -> None:
        """Record that a message was dropped instead of being dead-lettered."""
        self.parent.emit(TrailBuilder.not_dead_lettered, self.trails, id(message), cause)

    def on_move(self, entry: Entry, message: Message, to: Sequence[BaseQueue], stays: bool) -> None:
        """Record that a message was manually moved, copied or deleted."""
        self.parent.emit(TrailBuilder.moved, self.trails, entry.seq, route_of(to) or (), stays)

    def on_trim(self, entry: Entry) -> None:
        """Record that a stream's retention removed an entry."""
        self.parent.emit(TrailBuilder.trimmed, self.trails, entry.seq)

    def on_purge(self) -> None:
        """Record that all ready entries are removed, including those that are paged out."""
        self.parent.emit(TrailBuilder.purged, self.trails, self.queue.deleted)


class ReplyObserver(HistoryQueueObserver):
    """The observer of a direct reply-to address, whose entries have no sequence numbers."""

    def on_deliver(self, entry: Entry) -> None:
        """Record a reply. Some profiles deliver it before its publish is reported."""
        assert entry.consumer is not None
        parent, message = self.parent, entry.message
        if parent.storable(message) is message:
            receiver = entry.consumer.receiver
            parent.emit(TrailBuilder.replied, self.trails, parent.borrow(message), receiver)
