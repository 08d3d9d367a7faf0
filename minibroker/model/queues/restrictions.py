"""Checks for operations that some queue types do not support.

Source: RabbitMQ's `rabbit_quorum_queue` and `rabbit_stream_queue`; RabbitMQ documentation, "Quorum
Queues" and "Streams and Super Streams".
"""

from __future__ import annotations

from ...errors import AccessRefused, NotImplementedByBroker, PreconditionFailed, ResourceLocked
from ..profile import with_profile_hint
from .base import BaseQueue
from .consumers import Consumer


def check_consumer(consumer: Consumer) -> None:
    """Raise an `AMQPError` if the queue cannot accept this consumer."""
    queue = consumer.queue
    if queue.kind == "classic" and (
        queue.consumers.exclusive
        or (consumer.exclusive and (queue.consumers.all or queue.settings.single_active_consumer))
    ):
        raise AccessRefused(f"queue '{queue.name}' in vhost '{queue.vhost.name}' in exclusive use")
    if queue.kind == "stream":
        is_newer, where = queue.vhost.profile.texts_of_4, queue.declaration
        if not consumer.prefetch and not consumer.credited:
            named = f"stream {where}" if is_newer else f"'{where}'"
            raise PreconditionFailed(f"consumer prefetch count is not set for {named}")
        if consumer.no_ack:
            named = f"stream {where}" if is_newer else f"stream queues {where}"
            raise NotImplementedByBroker(f"automatic acknowledgement not supported by {named}")
    if queue.kind != "classic" and consumer.channel.global_prefetch.limit is not None:
        raise NotImplementedByBroker(f"{queue.declaration} does not support global qos")


def check_get(queue: BaseQueue) -> None:
    """Reject `basic.get` on a stream, or on a quorum queue with a single active consumer."""
    if queue.kind == "stream":
        raise NotImplementedByBroker(
            f"basic.get not supported by stream queues {queue.declaration}"
        )
    if queue.kind == "quorum" and queue.settings.single_active_consumer:
        kind = '<<"quorum">>' if queue.vhost.profile.texts_of_4 else "quorum"
        raise ResourceLocked(
            f"cannot obtain access to locked {queue.declaration}. basic.get operations are not "
            f"supported by {kind} queues with single active consumer"
        )


def check_purge(queue: BaseQueue) -> None:
    """Reject `queue.purge` on a stream, where only retention removes entries."""
    if queue.kind == "stream":
        raise NotImplementedByBroker(
            f"queue.purge not supported by stream queues {queue.declaration}"
        )


def check_reject(queue: BaseQueue) -> None:
    """Reject `basic.nack` and `basic.reject` on a stream, up to RabbitMQ 3.10.

    Later versions treat them as an ack, because a stream cannot requeue.
    """
    if queue.kind == "stream" and not queue.vhost.profile.stream_rejects:
        error = NotImplementedByBroker(
            f"basic.nack and basic.reject not supported by stream queues {queue.declaration}"
        )
        raise with_profile_hint(error, lambda other: other.stream_rejects)


def check_delete(queue: BaseQueue, if_unused: bool, if_empty: bool) -> None:
    """Reject `if_unused` and `if_empty` when deleting a quorum queue.

    Streams do not support the flags either, but ignore them.
    """
    if queue.kind != "quorum":
        return
    for flag, is_set in (("if-unused", if_unused), ("if-empty", if_empty)):
        if is_set:
            raise NotImplementedByBroker(
                f"cannot delete {queue.declaration}. queue.delete operations with {flag} flag set "
                f"are not supported by {queue.kind} queues"
            )
