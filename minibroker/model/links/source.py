"""Prepares a queue for a link, and applies a change of the link's settings to it."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from ...errors import PreconditionFailed
from ...wire.fields import Table
from ..arguments import QueueDeclaration, check_equivalent_queue, parse_queue
from ..parameters import LINK_NOTES, QUEUE_LIMITS
from ..queues import BaseQueue, Queue
from .arrivals import Arrivals

if TYPE_CHECKING:
    from ..channel import Channel

LIMIT_ARGUMENTS = "x-max-length", "x-max-length-bytes", "x-overflow"


def attach(queue: BaseQueue) -> Queue:
    """Record a queue's arrivals from now on. Raises `PreconditionFailed` for a stream."""
    if not isinstance(queue, Queue):
        raise PreconditionFailed(
            f"{queue.declaration} is a stream, which cannot be the source of a bridge"
        )
    if queue.arrivals is None:
        Arrivals(queue)
    return queue


def exchange_notes(channel: Channel, name: str, notes: bytes) -> bytes:
    """Return a queue's notes, and replace them unless `notes` is empty (`bridge.notes`)."""
    with channel.lock:
        channel._ensure_open()
        queue, vhost = attach(channel._readable_queue(name)), channel.vhost
        previous: bytes = vhost.broker.parameters.get((vhost.name, LINK_NOTES, queue.name), b"")
        if notes and notes != previous:
            vhost.store_parameter(LINK_NOTES, queue, bytes(notes))
        return previous


def change_limits(channel: Channel, name: str, arguments: Table) -> None:
    """Give a queue new arguments that differ only in their length limits (`bridge.limits`).

    Raises `PreconditionFailed` if another argument differs, or a message would be dropped.
    """
    with channel.lock:
        channel._ensure_open()
        channel.connection.access.check("configure", "queue", name)
        queue, vhost = attach(channel._readable_queue(name)), channel.vhost
        limits = {key: arguments[key] for key in LIMIT_ARGUMENTS if key in arguments}
        changed = with_limits(queue.declaration, limits)
        requested = replace(changed, durable=True, auto_delete=False, arguments=arguments)
        vhost.declarations.apply_default_queue_type(requested)
        check_equivalent_queue(changed, requested, vhost.profile)
        declared = parse_queue(changed, vhost.profile)
        settings = vhost.policies.queue_settings(queue.name, declared)
        if settings.overflow == "drop-head":
            _check_backlog(queue, settings.max_length, settings.max_length_bytes)
        vhost.store_parameter(QUEUE_LIMITS, queue, limits)
        queue.declaration, queue.declared_settings = changed, declared
        queue.reconfigure(settings)


def with_limits(declaration: QueueDeclaration, limits: Table) -> QueueDeclaration:
    """Return a declaration whose arguments for length limits are exactly `limits`."""
    others = {k: v for k, v in declaration.arguments.items() if k not in LIMIT_ARGUMENTS}
    return replace(declaration, arguments={**others, **limits})


def _check_backlog(queue: Queue, max_length: int | None, max_bytes: int | None) -> None:
    if max_length is not None and (count := queue.message_count) > max_length:
        backlog = f"{count} messages"
    elif max_bytes is not None and (size := queue._count_ready_bytes()) > max_bytes:
        backlog = f"{size} bytes"
    else:
        return
    raise PreconditionFailed(
        f"the new length limit would drop a part of the {backlog} in {queue.declaration}; "
        "forward them with the previous limit first"
    )
