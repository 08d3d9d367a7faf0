"""Stores the last retained message of each topic for future subscribers.

Retained messages are stored in a durable queue of the virtual host, and therefore in the
append-only log if the broker has one. An internal consumer holds them unacked, and acks a message
when a newer one replaces it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import takewhile

from sortedcontainers import SortedDict

from ...model.arguments import QueueDeclaration, parse_queue
from ...model.arguments.consumer import ConsumerSettings
from ...model.channel import Channel
from ...model.connection import Connection
from ...model.message import Message
from ...model.queues import Entry
from ...model.vhost import VHost
from ...wire.amqp import encode_properties_cached
from ...wire.properties import Properties
from .conversion import DUE, TOPIC, filter_of, filters_for, key_of, shape_of, topic_of

QUEUE = "mqtt-retained"
NO_CONSUMER_TIMEOUT = ConsumerSettings(timeout=1 << 53)
"""Consumer settings that effectively disable the consumer timeout."""


class _RetainingConnection(Connection):
    """The internal connection that holds retained messages. It completes deferred work at once."""

    def run_to_completion(self, step: Callable[[], bool]) -> None:
        while step():
            pass


class RetainedMessages:
    """The retained messages of one virtual host. Call it under the broker's lock."""

    def __init__(self, vhost: VHost) -> None:
        self._vhost = vhost
        self._entries: SortedDict[str, Entry] = SortedDict()
        self._channel: Channel | None = None

    def _open(self) -> None:
        connection = _RetainingConnection(self._vhost)
        connection.name, connection.listed = "MQTT retained messages", False
        self._vhost.connections.add(connection)
        self._channel = channel = connection.channel()
        vhost, arguments = self._vhost, {"x-queue-type": "classic"}
        if QUEUE not in vhost.queues:  # bypasses `max-queues`: RabbitMQ needs no queue here
            declaration = QueueDeclaration(
                QUEUE, durable=True, arguments=arguments, vhost=vhost.name
            )
            vhost.add_queue(declaration, parse_queue(declaration, vhost.profile))
        channel.declare_queue(QUEUE, durable=True, arguments=arguments)
        tag = channel.consume(QUEUE)
        channel.consumers[tag].settings = NO_CONSUMER_TIMEOUT

    def store(self, publisher: Channel, topic: str, body: bytes, properties: Properties) -> int:
        """Replace the retained message of a topic. An empty body clears it.

        Returns the publish sequence number, like `Channel.publish`. In confirm mode the message is
        confirmed once it is in the append-only log.
        """
        tag = enqueue(publisher, self.queue(), self.stored_properties(topic, properties), body)
        self._catch_up()  # remove the old message from storage now: the new one may be transient
        return tag

    def queue(self) -> str:
        """Return the name of the retained-message queue, creating the queue if necessary."""
        self._catch_up()
        if self._channel is None:
            self._open()
        return QUEUE

    def stored_properties(self, topic: str, properties: Properties, delay: int = 0) -> Properties:
        """Return the properties to store for a message that is published in `delay` milliseconds.

        The topic and the absolute expiry time become headers, and `expiration` is removed.
        """
        headers = {**(properties.headers or {}), TOPIC: topic_of(topic)}
        if properties.expiration is not None:
            headers[DUE] = self._vhost.now() + delay + int(properties.expiration)
        return properties.replace(headers=headers, expiration=None)

    def find(self, topic_filter: str) -> Iterator[tuple[str, Message]]:
        """Yield the topic and message of each unexpired match for a filter, oldest first."""
        self._catch_up()
        found = self._topics(filter_of(key_of(topic_filter)))
        found.sort(key=lambda topic: self._entries[topic].tag)
        now = self._vhost.now()
        for topic in found:
            message = self._entries[topic].message
            if expiry_of(message, now) == 0:
                self._drop(topic)
            else:
                yield topic, message

    def _topics(self, topic_filter: str) -> list[str]:
        """Return the topics that match a filter, scanning only those with its literal prefix."""
        start = re.split(r"[+#]", topic_filter, maxsplit=1)[0]
        if start == topic_filter:
            return [start] if start in self._entries else []
        near = [*takewhile(lambda topic: topic.startswith(start), self._entries.irange(start))]
        if start[:-1] in self._entries:  # "a/#" also matches "a"
            near.append(start[:-1])
        shapes = [shape_of(topic_filter)]
        return [topic for topic in near if topic_filter in filters_for(topic, shapes)]

    def _catch_up(self) -> None:
        """Index the messages that have arrived in the queue since the last call."""
        channel = self._channel
        if channel is not None and not channel.consumers:  # queue deleted or connection closed
            channel.connection.close()
            self._entries.clear()
            self._channel = None
        if self._channel is None and QUEUE in self._vhost.queues:
            self._open()
        delivery_queue = () if self._channel is None else self._channel.connection.delivery_queue
        while delivery_queue:
            item = delivery_queue.popleft()
            if isinstance(item, Entry):
                self._index(item)

    def _index(self, entry: Entry) -> None:
        """Make an entry the retained message of its topic, acking the previous one."""
        topic = str(entry.message.headers.get(TOPIC, ""))
        self._drop(topic)
        self._entries[topic] = entry
        if not (topic and entry.message.body):
            self._drop(topic)

    def _drop(self, topic: str) -> None:
        entry = self._entries.pop(topic, None)
        if entry is not None and self._channel is not None:
            self._channel.ack(entry.tag)


def enqueue(channel: Channel, queue: str, properties: Properties, body: bytes) -> int:
    """Put a message directly into a queue, bypassing permissions and flow control.

    Returns the publish sequence number, like `Channel.publish`.
    """
    if channel.vhost.journal is not None:
        encode_properties_cached(properties)
    return channel.enqueue(
        Message("", queue, properties, body), (channel.vhost.queues[queue],), False
    )


def expiry_of(message: Message, now: int) -> int | None:
    """Return the seconds until a retained message or delayed will expires, or `None` for never."""
    due = message.headers.get(DUE)
    return max(-(-(due - now) // 1000), 0) if isinstance(due, int) else None
