"""What a kind of queue refuses: mostly what a classic queue does, and the others do not.

Source: RabbitMQ's `rabbit_quorum_queue` and `rabbit_stream_queue`; RabbitMQ documentation,
"Quorum Queues" and "Streams and Super Streams".
"""

from __future__ import annotations

from ...errors import AccessRefused, NotImplementedByBroker, PreconditionFailed, ResourceLocked
from ..profile import noted
from .base import BaseQueue
from .consumers import Consumer


def check_consumer(consumer: Consumer) -> None:
    """Refuse a consumer that its queue could not serve."""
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
    if queue.kind != "classic" and consumer.channel.shared.most is not None:
        raise NotImplementedByBroker(f"{queue.declaration} does not support global qos")


def check_get(queue: BaseQueue) -> None:
    """Refuse `basic.get` where a queue has only consumers."""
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
    """Refuse `queue.purge` where retention alone removes entries."""
    if queue.kind == "stream":
        raise NotImplementedByBroker(
            f"queue.purge not supported by stream queues {queue.declaration}"
        )


def check_reject(queue: BaseQueue) -> None:
    """Refuse `basic.nack` and `basic.reject` of a stream's entry, up to RabbitMQ 3.10.

    Later versions take them for an ack, as nothing can go back to a stream.
    """
    if queue.kind == "stream" and not queue.vhost.profile.stream_rejects:
        error = NotImplementedByBroker(
            f"basic.nack and basic.reject not supported by stream queues {queue.declaration}"
        )
        raise noted(error, lambda other: other.stream_rejects)


def check_delete(queue: BaseQueue, if_unused: bool, if_empty: bool) -> None:
    """Refuse the conditions of `queue.delete` that quorum queues do not know.

    Streams do not know them either, but pass them over.
    """
    if queue.kind != "quorum":
        return
    for flag, asked in (("if-unused", if_unused), ("if-empty", if_empty)):
        if asked:
            raise NotImplementedByBroker(
                f"cannot delete {queue.declaration}. queue.delete operations with {flag} flag set "
                f"are not supported by {queue.kind} queues"
            )
