"""The test kit's extensions to the observers of the message history.

A test can restart the broker, restore a snapshot or reorder a queue, after which an entry's
sequence number no longer leads to its trail. So before each event, the entry is linked to the trail
of its message, which is created if the test kit has not seen that message.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ...history.observers import HistoryObserver, HistoryQueueObserver
from ...model.channel import Channel
from ...model.message import Message
from ...model.observers import QueueObserver
from ...model.queues import BaseQueue, Entry, Stream
from ...model.settlement import Settlement
from .messages import entries_in_memory, entry_key, original_of
from .recorder import Recorder


class RecordingObserver(HistoryObserver):
    """The observer of a test broker. Its events are applied immediately."""

    max_heartbeats = float("inf")

    def __init__(self, recorder: Recorder, seconds: Callable[[], float]) -> None:
        super().__init__(recorder.buffer, recorder.apply, seconds)
        self.recorder = recorder

    def storable(self, message: Message) -> Message:
        """Return the message. A test broker stores every body whole."""
        return message

    def for_queue(self, queue: BaseQueue) -> QueueObserver:
        """Return the observer of a new queue."""
        return LinkingObserver(self, queue) if queue.stores_messages else super().for_queue(queue)

    def on_delay_release(
        self, exchange: str, held: Message, message: Message, to: Sequence[BaseQueue]
    ) -> None:
        """Record that an exchange released a delayed message, and link the released copy."""
        if (trail := self.recorder.find_delayed(held)) is not None:
            self.recorder.add_alias(trail, message)
        super().on_delay_release(exchange, held, message, to)

    def on_vhost_delete(self, vhost: str) -> None:
        """Keep the history, because a test may still make assertions about it."""

    def on_fault_drop(self, message: Message, vhost: str, how: str) -> None:
        """Record that a fault discarded a published message. `how` is the verb for the report."""
        trail = self.recorder.trail(message, vhost)
        text = f"{how} by an injected fault"
        for name in () if trail.published is None else trail.published.queues:
            trail.record_refusal(name, f"{text} before it entered queue {name!r}")
        self.recorder.note(message, vhost, "lost", f"{text}: it entered no queue")


class LinkingObserver(HistoryQueueObserver):
    """The observer of a test broker's queue."""

    def __init__(self, parent: RecordingObserver, queue: BaseQueue) -> None:
        super().__init__(parent, queue)
        self.recorder = parent.recorder

    def _link(self, entry: Entry) -> None:
        recorder, queue = self.recorder, self.queue
        trail = recorder.find_entry_trail(entry)
        if trail is None and isinstance(queue, Stream) and entry.seq < queue.offsets.first:
            return  # a delivered copy of a message that the stream no longer retains
        trail = trail or recorder.trail(original_of(entry), self.trails.vhost)
        if trail.stored and self.trails.entries.get(entry.seq) is not trail:
            self.trails.put(entry.seq, trail)

    def _set_incoming(self, message: Message) -> None:
        """Find the trail of an arriving message, which a fault or storage may have copied."""
        recorder, builder = self.recorder, self.recorder.builder
        last = builder.incoming
        if last and message.body is last.message.body and not recorder.find_trail(message):
            recorder.add_alias(last, message)
        builder.incoming = recorder.trail(message, self.trails.vhost)
        builder.incoming_time = recorder.now()

    def on_enqueue(self, entry: Entry) -> None:
        """Record that a message entered the queue."""
        self._set_incoming(self.queue.original_message(entry))
        trail = self.recorder.builder.incoming
        if trail is not None and self.queue.store is not None:
            self.recorder.add_alias(trail, entry_key(entry))
        super().on_enqueue(entry)

    def on_overflow_reject(self, message: Message) -> None:
        """Record that the full queue rejected a message."""
        self._set_incoming(message)
        super().on_overflow_reject(message)

    def on_deliver(self, entry: Entry) -> None:
        """Record a delivery to a consumer."""
        self.recorder.mark_read(self.trails.vhost, self.trails.name)
        self._link(entry)
        super().on_deliver(entry)

    def on_get(self, entry: Entry, channel: Channel, no_ack: bool) -> None:
        """Record a delivery by `basic.get`."""
        self.recorder.mark_read(self.trails.vhost, self.trails.name)
        self._link(entry)
        super().on_get(entry, channel, no_ack)

    def on_ack(self, entry: Entry, channel: Channel) -> None:
        """Record a single ack."""
        self._link(entry)
        super().on_ack(entry, channel)

    def on_settle(self, entries: list[Entry], channel: Channel, settlement: Settlement) -> None:
        """Record that entries were acked, rejected or requeued together."""
        for entry in entries:
            self._link(entry)
        super().on_settle(entries, channel, settlement)

    def on_replace(self, entry: Entry, new: Entry) -> None:
        """Record an entry's new sequence number, and link its message if that was annotated."""
        message = original_of(new)
        trail = self.recorder.find_entry_trail(entry)
        if trail is not None and message is not trail.message:
            self.recorder.add_alias(trail, message)
        super().on_replace(entry, new)

    def on_drop(self, entry: Entry, reason: str) -> None:
        """Record that the queue is dead-lettering or dropping an entry, as it was in the queue."""
        self._link(entry)
        trail = self.recorder.find_entry_trail(entry)
        super().on_drop(entry, reason)
        if trail is not None:
            trail.deaths[-1].message = original_of(entry)

    def on_held_release(self, entry: Entry, reason: str, stays: bool) -> None:
        """Record that a held dead letter is forwarded, as it was in the queue."""
        self._link(entry)
        trail = self.recorder.find_entry_trail(entry)
        super().on_held_release(entry, reason, stays)
        if trail is not None:
            trail.deaths[-1].message = original_of(entry)

    def on_move(self, entry: Entry, message: Message, to: Sequence[BaseQueue], stays: bool) -> None:
        """Record that a message was manually moved, copied or deleted, and link the sent copy."""
        self._link(entry)
        if (trail := self.recorder.find_entry_trail(entry)) is not None:
            self.recorder.add_alias(trail, message)
        super().on_move(entry, message, to, stays)

    def on_trim(self, entry: Entry) -> None:
        """Record that a stream's retention removed an entry."""
        self._link(entry)
        super().on_trim(entry)

    def on_purge(self) -> None:
        """Record that all ready entries are removed."""
        if self.recorder.is_paused:  # the entries are replaced, so their links no longer hold
            for seq in list(self.trails.entries):
                self.trails.take(seq)
        else:
            for entry in entries_in_memory(self.queue):
                self._link(entry)
                self.trails.unacked.discard(entry.seq)
        super().on_purge()
