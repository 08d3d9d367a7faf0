"""Checks for the queue and consumer features that a backend cannot support."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from minibroker.model.arguments import QueueSettings
from minibroker.model.arguments.table import QUEUE_ARGUMENTS
from minibroker.model.message import Message, parse_cc_bcc
from minibroker.model.profile import get_profile
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker.wire.properties import PSEUDO_QUEUE

from ...remote.driver import Driver, Features, SupportsExpiry
from .priority_levels import MAX_PRIORITY, level_names

MIN_CONSUMER_TIMEOUT = get_profile().consumer_timeout
"""A broker's default. A backend has no timeout, which suits a program that only raises it."""


def check_queue(method: QueueDeclare, features: Features) -> str | None:
    """Return the reason why a queue declaration is not supported, or `None` if it is."""
    name, arguments = method.queue, method.arguments
    for argument in arguments:
        if argument in QUEUE_ARGUMENTS and QUEUE_ARGUMENTS[argument].on_backends == "rejected":
            return (
                f"queue {name!r}: {argument} is not supported on this backend: remove it, or use a "
                "broker"
            )
    timeout = arguments.get("x-consumer-timeout")
    if isinstance(timeout, int) and timeout < MIN_CONSUMER_TIMEOUT:
        return (
            f"queue {name!r}: x-consumer-timeout is not supported on this backend, where a running "
            "consumer keeps its messages: remove it, and give the handler a timeout"
        )
    if arguments.get("x-queue-type") == "stream":
        return f"queue {name!r}: streams are not supported on this backend: use a classic queue"
    highest = arguments.get("x-max-priority")
    limit = features.highest_priority if features.priority else MAX_PRIORITY
    if isinstance(highest, int) and highest > limit:
        return (
            f"queue {name!r}: x-max-priority {highest} is not supported on this backend: the "
            f"maximum is {limit}"
        )
    if "x-delivery-limit" in arguments and not features.delivery_count:
        return (
            f"queue {name!r}: x-delivery-limit is not supported on this backend, which does not "
            "count deliveries"
        )
    return None


def check_temporary(method: QueueDeclare, has_registry: Callable[[], bool]) -> str | None:
    """Return an error message if no client could detect that a temporary queue is unused."""
    is_auto_delete = method.auto_delete and not method.exclusive
    if (is_auto_delete or "x-expires" in method.arguments) and not has_registry():
        return (
            f"queue {method.queue!r}: {'auto_delete' if is_auto_delete else 'x-expires'} is not "
            "supported without the client registry, which this connection cannot use. Grant access "
            "to the registry, or declare an exclusive queue"
        )
    return None


def check_levels(method: QueueDeclare, queues: Mapping[str, Any], features: Features) -> str | None:
    """Return an error message if a new queue's name collides with a priority level, else `None`.

    The two queues would share messages in the backend.
    """
    name: object = method.queue
    if not isinstance(name, str) or name in queues:  # the model rejects a name that is not a string
        return None
    base = name.rpartition(".")[0]
    shared = [(name, base)] if base in queues and name in queues[base].levels else []
    shared += [(at, name) for at in level_names(name, method.arguments, features) if at in queues]
    if not shared:
        return None
    text = (
        "queue {!r} is not supported on this backend: {!r} would be both a queue and a priority "
        "level of {!r}. Choose another name"
    )
    return text.format(name, *shared[0])


def can_watch_expiry(driver: Driver) -> bool:
    """Return whether checks for expired messages are free, and leave other messages untouched."""
    return not driver.features.billed_polling and isinstance(driver, SupportsExpiry)


def check_own_ttl(queue: str, settings: QueueSettings, driver: Driver) -> str | None:
    """Return an error message if no client would check a queue for a message that has expired."""
    if settings.dead_letter_exchange is None or settings.message_ttl is not None:
        return None
    if can_watch_expiry(driver):
        return None
    return (
        f"this backend cannot dead-letter a message from queue {queue!r} when its expiration "
        "ends: delay it with JobClient.send(delay=), or give the queue a message_ttl"
    )


def check_bcc(queue: str, settings: QueueSettings, message: Message) -> str | None:
    """Return an error message if a dead letter would need `BCC` keys, which are not stored."""
    if settings.dead_letter_exchange is None or settings.dead_letter_routing_key is not None:
        return None
    if set(message.extra_keys) <= set(parse_cc_bcc(message.headers)[0]):
        return None
    return (
        f"this backend cannot route a dead letter from queue {queue!r} with its BCC keys: use the "
        "header CC, or give the queue a dead_letter_routing_key"
    )


def check_consumer(queue: str, exclusive: bool) -> str | None:
    """Return the reason why a consumer is not supported, or `None` if it is."""
    if queue == PSEUDO_QUEUE:
        return (
            "basic.consume: direct reply-to is not supported on this backend: declare an "
            "exclusive reply queue"
        )
    if exclusive:
        return (
            "basic.consume: an exclusive consumer is not supported on this backend: declare "
            "the queue as exclusive"
        )
    return None
