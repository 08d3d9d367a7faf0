"""The queues that store MQTT state: their names, and how to take them over from AMQP clients.

Any AMQP client with enough permissions can declare, lock or consume these queues. That must not
lock an MQTT client out, so the names are treated as reserved for MQTT.
"""

from __future__ import annotations

from ...model.arguments.consumer import ConsumerSettings
from ...model.channel import Channel
from ...model.events import Cancelled
from ...model.message import Message
from ...model.queues import BaseQueue
from ...wire.amqp import encode_properties_cached
from ...wire.properties import Properties
from ..event_log import logger

RETAINED_QUEUE = "mqtt-retained"
SESSION_QUEUES = ("mqtt-subscription-{}qos0", "mqtt-subscription-{}qos1")
"""Name templates of a client's subscription queues, by QoS."""
WILL_QUEUES = ("mqtt-will-{}", "mqtt-retained-will-{}")
"""Name templates of the queues that hold a delayed will and its retained copy."""
_NO_CONSUMER_TIMEOUT = ConsumerSettings(timeout=1 << 53)


def queue_name(template: str, client_id: str) -> str:
    """Return the name of a client's queue.

    Line breaks become Unicode control pictures. The model would strip them, and the result could be
    the name of another client's queue.
    """
    return template.format(client_id.replace("\n", "\u240a").replace("\r", "\u240d"))


def delete_unusable(queue: BaseQueue) -> None:
    """Delete a queue that has a reserved name but settings that MQTT cannot use, and log that."""
    logger.warning(
        "deleted queue %r in vhost %r: the name is reserved for MQTT, which needs other settings",
        queue.name, queue.vhost.name,
    )  # fmt: skip
    queue.vhost.remove_queue(queue)


def consume_alone(
    channel: Channel, queue: BaseQueue, *, no_ack: bool = False, exclusive: bool = False
) -> None:
    """Cancel a queue's consumers, and consume it without a timeout. Raises `AMQPError`."""
    channel.connection.access.check("read", "queue", queue.name)
    for other in list(queue.consumers.all):
        del other.channel.consumers[other.tag]
        queue.detach_consumer(other)
        other.channel.connection._send(Cancelled(other.channel, other.tag))
    channel.consume(queue.name, tag=queue.name, no_ack=no_ack, exclusive=exclusive)
    channel.consumers[queue.name].settings = _NO_CONSUMER_TIMEOUT


def enqueue(channel: Channel, queue: str, properties: Properties, body: bytes) -> int:
    """Put a message directly into a queue, bypassing permissions and flow control.

    Returns the publish sequence number, like `Channel.publish`.
    """
    if channel.vhost.journal is not None:
        encode_properties_cached(properties)
    return channel._report_and_enqueue(
        Message("", queue, properties, body), (channel.vhost.queues[queue],), False
    )
