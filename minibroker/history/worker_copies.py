"""Recognizes a `Worker`'s retries and dead letters, and finds the messages that they replace.

A worker publishes a copy, often on another connection, and then acks the original. Message IDs may
be missing or repeated, so the original is found by its content among the deliveries to workers.
A delivery's properties are decoded only when a copy with the same body arrives.
"""

from __future__ import annotations

from ..jobs.headers import (
    ATTEMPTS,
    CRASH_COUNT,
    DELIVERY_COUNT,
    EARLIER_DELIVERIES,
    EXCEPTION_MESSAGE,
    EXCEPTION_TRACEBACK,
    EXCEPTION_TYPE,
    ORIGINAL_EXCHANGE,
    ORIGINAL_KEY,
    ORIGINAL_QUEUE,
    RETRY_COUNT,
    count_in,
)
from ..jobs.names import dead_queue, is_delay_stage, is_retry_queue, part_named
from ..model.dead_letter import DEATH_HEADER_PREFIXES
from ..model.message import Message
from ..wire.amqp.encoded_properties import for_reading
from ..wire.fields import Table
from .records import DeathRecord, Failure, WorkerCopy
from .store import TrailIndex
from .trail import Trail

CHANGING_HEADERS = (
    *DEATH_HEADER_PREFIXES, "x-original-", "x-exception-", RETRY_COUNT, ATTEMPTS, DELIVERY_COUNT,
    EARLIER_DELIVERIES, "x-acquired-count", "x-stream-offset", "x-message-deduplication-id",
    "traceparent", "tracestate", "baggage",
)  # fmt: skip
"""The prefixes of the headers in which a copy may differ from its original."""
SETTLED = "settled"
"""With a fingerprint, the index key of the deliveries that have left their queue."""


def failure_in(headers: Table) -> Failure | None:
    """Return the exception in the headers of a worker's retry, dead letter or error reply."""
    kind, text, trace = map(headers.get, (EXCEPTION_TYPE, EXCEPTION_MESSAGE, EXCEPTION_TRACEBACK))
    if not isinstance(kind, str) or CRASH_COUNT in headers:
        return None
    exception = f"{kind}: {text}" if isinstance(text, str) and text else kind
    return Failure(exception, trace if isinstance(trace, str) else None)


def worker_copy(message: Message) -> WorkerCopy | None:
    """Describe a published message if its headers and address are those of a worker's copy."""
    encoded = message.properties.encoded
    if message.exchange or (encoded and ORIGINAL_QUEUE.encode() not in encoded):
        return None
    headers, target = for_reading(message.properties).headers or {}, message.routing_key
    queue, failure = headers.get(ORIGINAL_QUEUE), failure_in(headers)
    if not isinstance(queue, str):
        return None
    if target == dead_queue(queue) and (attempts := count_in(headers, ATTEMPTS)):
        return WorkerCopy("failed", queue, attempts, failure)
    if target != queue and not is_retry_queue(target, queue):
        return None
    retries = count_in(headers, RETRY_COUNT)
    if EARLIER_DELIVERIES in headers:
        return WorkerCopy("renewed", queue, retries + 1, None)
    return WorkerCopy("retried", queue, retries, failure) if retries and failure else None


def ends_retry_delay(death: DeathRecord) -> bool:
    """Return whether a death only releases a worker's retry or delayed job from a delay queue."""
    if death.reason != "expired" or death.letter is None:
        return False
    if is_delay_stage(death.queue, death.message.routing_key):
        return True
    part = part_named(death.queue)
    return part.role == "retry" and part.work_queue == death.letter.headers.get(ORIGINAL_QUEUE)


class WorkerDeliveries:
    """The messages that workers have received and have not replaced with a copy."""

    def __init__(self, index: TrailIndex) -> None:
        self._index = index

    def add(self, trail: Trail, queue: str) -> None:
        """Record a delivery that may be to a worker."""
        self._index.add(_body_key(trail, queue), trail)

    def take_original(self, trail: Trail, copy: WorkerCopy) -> Trail | None:
        """Remove and return the delivery that a copy replaces, if it is in the history.

        Of several identical messages, that is the oldest unacked one.
        """
        index, queue = self._index, copy.queue
        recent = _body_key(trail, queue)
        for each in list(index.get(recent)):
            index.discard(recent, each)
            for key in _fingerprints(each, queue):
                index.add(key, each)
        exact, loose = _fingerprints(trail, queue, copy.attempt)
        found = self._oldest_unacked(exact, queue)
        if found is None and copy.failure is not None:
            # The handler acked before it failed, or identical messages finished out of order.
            found = next(reversed(index.get((SETTLED, exact))), None)
        found = found or self._oldest_unacked(loose, queue)
        if found is not None:
            for key in _fingerprints(found, queue):
                index.discard(key, found)
                index.discard((SETTLED, key), found)
        return found

    def _oldest_unacked(self, key: int, queue: str) -> Trail | None:
        while trail := next(iter(self._index.get(key)), None):
            unacked = [seq in each.unacked for each, seq in trail.entries if each.name == queue]
            if any(unacked):
                return trail
            self._index.discard(key, trail)
            if not unacked:
                self._index.add((SETTLED, key), trail)
        return None


def _body_key(trail: Trail, queue: str) -> int:
    return hash((trail.vhost, queue, bytes(trail.message.body)))


def _fingerprints(trail: Trail, queue: str, attempt: int = 0) -> tuple[int, int]:
    """Return a hash of all values that a copy preserves, and one of only the body and IDs."""
    message, properties = trail.message, for_reading(trail.message.properties)
    headers = properties.headers or {}
    own = headers if headers.get(ORIGINAL_QUEUE) == queue else {}
    ids = properties.message_id, properties.correlation_id, properties.reply_to
    loose = hash((_body_key(trail, queue), *(str(each or "") for each in ids)))
    origin = (
        own.get(ORIGINAL_EXCHANGE, message.exchange),
        own.get(ORIGINAL_KEY, message.routing_key),
    )
    preserved = frozenset(
        (name, value)
        for name, value in headers.items()
        if isinstance(value, str | int) and not str(name).startswith(CHANGING_HEADERS)
    )
    attempt = attempt or count_in(own, RETRY_COUNT) + 1
    return hash((loose, attempt, preserved, *map(str, origin))), loose
