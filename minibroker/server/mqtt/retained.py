"""Stores the last retained message of each topic for future subscribers.

Retained messages are stored in a durable queue of the virtual host, and therefore in the
append-only log if the broker has one. An internal consumer holds them unacked, and acks a message
when a newer one replaces it.

QoS 0 messages are transient, so that a sensor's readings cost no writes. The last one of each topic
is replaced with a persistent copy when the broker closes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import islice, takewhile

from sortedcontainers import SortedDict

from ...core.broker import CoreBroker
from ...errors import PreconditionFailed
from ...model.arguments import MAX_EXPIRY, QueueDeclaration, check_equivalent_queue, parse_queue
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.message import Message
from ...model.queues import BaseQueue, Entry
from ...model.timers import Timer
from ...model.vhost import VHost
from ...wire.properties import PERSISTENT, Properties
from .conversion import DUE, QOS, TOPIC, expiry_of, filters_for, is_valid_topic, shape_of, topic_of
from .queues import RETAINED_QUEUE, consume_alone, delete_unusable, enqueue

SEARCH_BATCH = 1000
"""The number of topics that a search takes from the index at a time."""


class _RetainingConnection(Connection):
    """The internal connection that holds retained messages. It completes deferred work at once."""

    def _run_to_completion(self, step: Callable[[], bool]) -> None:
        while step():
            pass

    def _stop_deliveries(self) -> None:
        """Keep receiving while the broker closes, because wills may still replace messages."""


class RetainedMessages:
    """The retained messages of one virtual host. Call it under the broker's lock."""

    def __init__(self, broker: CoreBroker, vhost: VHost) -> None:
        self._broker = broker
        self._vhost = vhost
        self._entries: SortedDict[str, Entry] = SortedDict()
        self._expiry_timers: dict[str, Timer] = {}
        self._channel: Channel | None = None
        self._persists_on_close = False
        """Whether `_persist_transient` is registered as a close callback of the broker."""

    def _open(self) -> None:
        vhost, queue = self._vhost, self._declare()
        connection = _RetainingConnection(vhost, user="")  # no user's limits apply
        connection.name, connection._listed = "MQTT retained messages", False
        vhost.connections.add(connection)
        self._channel = channel = connection.channel()
        vhost.add_deletion_listener(queue, self)
        consume_alone(channel, queue, exclusive=True)

    def _declare(self) -> BaseQueue:
        """Return the queue, after creating it if it is missing or has other settings."""
        vhost = self._vhost
        declaration = QueueDeclaration(
            RETAINED_QUEUE, durable=True, arguments={"x-queue-type": "classic"}, vhost=vhost.name
        )
        queue = vhost.queues.get(RETAINED_QUEUE)
        if queue is not None:
            if _is_declared_as(queue, declaration):
                return queue
            delete_unusable(queue)
        # This bypasses `max-queues`, because RabbitMQ needs no queue here.
        return vhost.add_queue(declaration, parse_queue(declaration, vhost.profile))

    def queue_deleted(self) -> None:
        """Release all messages at once, because their memory may be blocking publishers."""
        self._close()

    def _close(self) -> None:
        channel, self._channel = self._channel, None
        for timer in self._expiry_timers.values():
            timer.clear()
        self._expiry_timers.clear()
        self._entries.clear()
        self._broker._remove_close_callback(self._persist_transient)
        self._persists_on_close = False
        if channel is not None:
            channel.connection.close()

    def store(self, publisher: Channel, topic: str, body: bytes, properties: Properties) -> int:
        """Replace the retained message of a topic. An empty body clears it.

        Returns the publish sequence number, like `Channel.publish`. In confirm mode the message is
        confirmed once it is in the append-only log.
        """
        tag = enqueue(publisher, self.queue(), self.stored_properties(topic, properties), body)
        self._catch_up()  # remove the old message from storage now: the new one may be transient
        if not self._persists_on_close and self._vhost.journal is not None:
            self._persists_on_close = True
            self._broker.on_close(self._persist_transient)
        return tag

    def _persist_transient(self) -> None:
        """Replace each QoS 0 message with a persistent copy. Acquires the lock."""
        with self._vhost.lock:
            self._persists_on_close = False  # a server that closes later may still store wills
            channel = self._channel
            if channel is None or channel.closed:
                return
            self._catch_up()
            for entry in sorted(self._entries.values(), key=lambda each: each.seq):
                message = entry.message
                if not message.persistent:
                    headers = {**message.headers, QOS: 0}
                    stored = message.properties.replace(headers=headers, delivery_mode=PERSISTENT)
                    enqueue(channel, RETAINED_QUEUE, stored, message.body)

    def queue(self) -> str:
        """Return the name of the retained-message queue, creating the queue if necessary."""
        self._catch_up()
        if self._channel is None:
            self._open()
        return RETAINED_QUEUE

    def stored_properties(self, topic: str, properties: Properties, delay: int = 0) -> Properties:
        """Return the properties to store for a message that is published in `delay` milliseconds.

        The topic and the absolute expiry time become headers, and `expiration` is removed.
        """
        headers = {**(properties.headers or {}), TOPIC: topic_of(topic)}
        if properties.expiration is not None:
            headers[DUE] = self._vhost.now() + delay + int(properties.expiration)
        return properties.replace(headers=headers, expiration=None)

    def newest(self) -> int:
        """Return the sequence number of the newest message, or 0 if no message is retained."""
        self._catch_up()
        return self._vhost.queues[RETAINED_QUEUE].seq if self._entries else 0

    def get(self, topic: str, newest: int) -> Message | None:
        """Return a topic's retained message, unless its sequence number is above `newest`."""
        entry = self._entries.get(topic)
        return entry.message if entry is not None and entry.seq <= newest else None

    def search(self, topic_filter: str) -> Iterator[str]:
        """Yield the topics that match a filter, and an empty string for each other topic checked.

        The caller can therefore pause after any amount of work, and the messages may change in the
        meantime. Only topics with the filter's literal prefix are checked.
        """
        prefix = re.split(r"[+#]", topic_filter, maxsplit=1)[0]
        if prefix == topic_filter:
            yield topic_filter
            return
        shapes = [shape_of(topic_filter)]
        for topic in self._topics_under(prefix):
            yield topic if topic_filter in filters_for(topic, shapes) else ""

    def _topics_under(self, prefix: str) -> Iterator[str]:
        """Yield the topics that start with a prefix, oldest first within each batch."""
        entries, start = self._entries, prefix
        batch = [prefix[:-1]] if prefix[:-1] in entries else []  # "a/#" also matches "a"
        while True:
            following = islice(entries.irange(start), SEARCH_BATCH)
            batch += takewhile(lambda topic: topic.startswith(prefix), following)
            if not batch:
                return
            start = max(start, batch[-1] + "\0")
            yield from sorted(batch, key=lambda topic: entries[topic].seq)
            batch = []

    def _catch_up(self) -> None:
        """Index the messages that have arrived in the queue since the last call."""
        if self._channel is not None and not self._channel.consumers:  # its connection was closed
            self._close()
        if self._channel is None and RETAINED_QUEUE in self._vhost.queues:
            self._open()
        delivery_queue = () if self._channel is None else self._channel.connection.delivery_queue
        while delivery_queue:
            item = delivery_queue.popleft()
            if isinstance(item, Entry):
                self._index(item)

    def _index(self, entry: Entry) -> None:
        """Make an entry the retained message of its topic, acking the previous one."""
        message, now = entry.message, self._vhost.now()
        header = message.headers.get(TOPIC)  # an AMQP client can put anything in the queue
        topic = topic_of(header) if isinstance(header, str) else ""
        self._drop(topic)
        self._entries[topic] = entry
        seconds = expiry_of(message, now)
        if not (is_valid_topic(topic) and message.body) or seconds == 0:
            self._drop(topic)
        elif seconds is not None and 1000 * seconds <= MAX_EXPIRY:
            timer = self._expiry_timers[topic] = self._vhost.timers.new(lambda _: self._drop(topic))
            timer.set(now + 1000 * seconds)

    def _drop(self, topic: str) -> None:
        entry, timer = self._entries.pop(topic, None), self._expiry_timers.pop(topic, None)
        if timer is not None:
            timer.clear()
        if entry is not None and self._channel is not None and not self._channel.closed:
            self._channel.ack(entry.tag)


def _is_declared_as(queue: BaseQueue, declaration: QueueDeclaration) -> bool:
    try:
        check_equivalent_queue(queue.declaration, declaration, queue.vhost.profile)
    except PreconditionFailed:
        return False
    return queue.owner is None and queue.kind != "stream"
