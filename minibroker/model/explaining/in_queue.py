"""Predicts how a queue would handle a message on arrival.

Source: the TTL and length limit rules in semantics.md.
"""

from __future__ import annotations

from ..message import Message
from ..queues import BaseQueue, Consumer, Queue
from ..queues.base import Limit
from .records import QueueReport


def explain_queue(queue: BaseQueue, message: Message) -> QueueReport:
    """Report how a queue would handle a message, without side effects."""
    result = QueueReport(queue.name, queue.kind, takes=True, notes=[])
    if not isinstance(queue, Queue):
        return result
    verdict = queue.verdict(max(len(message.body), 1))  # the body may be unknown here
    full = _describe_limit(queue, verdict.limit)
    if not verdict.accepts:
        result.takes = False
        result.notes.append(_describe_rejection(queue, full))
    elif any(map(_has_room, queue.waiting)):
        result.notes.append(
            f"delivers it to a consumer immediately (consumers: {len(queue.consumers.all)})"
        )
    else:
        _explain_without_consumer(queue, message, full, result)
    if queue.held_count:
        result.notes.append(f"holds dead letters for a full or missing target ({queue.held_count})")
    return result


def _has_room(consumer: Consumer) -> bool:
    shared = consumer.channel.connection._prefetch
    return shared is None or shared.room > 0 or consumer.no_ack


def _explain_without_consumer(
    queue: Queue, message: Message, full: str, result: QueueReport
) -> None:
    """Fill in the report for a message that no consumer can receive immediately."""
    outcome = _describe_drop(queue)
    if queue.settings.max_length == 0:
        result.takes = False
        result.notes.append(
            f"has max-length 0 and no available consumer, so the message is {outcome}"
        )
    elif full:
        which = "highest-priority" if queue.settings.max_priority else "oldest"
        result.notes.append(f"is full ({full}): to make room, its {which} message is {outcome}")
    elif _ttl(queue, message) == 0:
        result.takes = False
        result.notes.append(
            f"has no available consumer and the TTL is 0, so the message is {outcome}"
        )
    elif queue.consumers.all:
        result.notes.append("stores it: its consumers are at their prefetch limit or on standby")


def _describe_limit(queue: Queue, limit: Limit | None) -> str:
    settings, held = queue.settings, queue.held_count
    suffix = f", {held} held for dead-lettering" if held else ""
    if limit == "max-length":
        return f"max-length {settings.max_length}, {queue.message_count} ready{suffix}"
    if limit == "max-length-bytes":
        size = settings.max_length_bytes
        return f"max-length-bytes {size}, {queue.ready_bytes} bytes ready{suffix}"
    return "held dead letters are waiting for room" if limit else ""


def _describe_rejection(queue: Queue, full: str) -> str:
    overflow, exchange = queue.settings.overflow, queue.settings.dead_letter_exchange
    text = (
        f"is full ({full}) and rejects it because overflow is {overflow}: the publisher gets a nack"
    )
    if overflow == "reject-publish-dlx" and exchange is not None:
        return f"{text}, and it is dead-lettered to exchange {exchange!r}"
    return text


def _describe_drop(queue: Queue) -> str:
    exchange = queue.settings.dead_letter_exchange
    if exchange is None:
        return "dropped (no dead-letter exchange)"
    return f"dead-lettered to exchange {exchange!r}"


def _ttl(queue: Queue, message: Message) -> int | None:
    """Return the lower of the queue's and the message's TTL, in milliseconds."""
    ttls = [ttl for ttl in (queue.settings.message_ttl, message.ttl) if ttl is not None]
    return min(ttls, default=None)
