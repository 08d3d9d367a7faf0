"""The registry of live clients: a queue of short-lived records that readers peek.

A record is a JSON object, `{"client": ID, "value": VALUE, "seconds": LIFETIME}`, and a client's
last record counts. Its lifetime starts at the enqueue time that the service assigns. A peek can
return expired messages, so a reader sends a record too, and uses its enqueue time as the current
time. The service is only certain to delete expired messages when a client receives from the queue.
Source: learn.microsoft.com, "Message browsing" and "Message expiration".
"""

from __future__ import annotations

import json
import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from operator import attrgetter
from typing import Any, NamedTuple

from ...remote.driver import DriverError, RegistryUnavailable
from ...remote.fields import PARSE_ERRORS
from .links import QueueGone
from .namespace import Namespace
from .partitions import PARTITION_KEY, in_order, partition_of, peek_log, record_message
from .receiver import MAX_LOCK_DURATION

MAX_REMEMBERED_TTLS = 1000
MAX_TTL = 0xFFFF_FFFF // 1000
"""The longest TTL that an AMQP header can hold, in seconds."""
CLOCK_RECORD_TTL = 10.0
"""Seconds for which the service stores the record that a reader sends to get the current time."""


class Record(NamedTuple):
    """A record that was read from the queue. Times are in seconds since the epoch."""

    client: str
    value: str
    number: int
    enqueued: float
    expires: float


class QueueRegistry:
    """A `ClientRegistry` that is stored in a queue, which is created on first use. Thread-safe."""

    def __init__(self, namespace: Namespace, queue: str) -> None:
        self._namespace = namespace
        self._queue = queue
        self._lock = threading.RLock()
        self._ttls: dict[str, float] = {}
        """The longest lifetime of each recent record. It is the TTL of the record's later messages,
        so that the service does not delete one before the message that it replaces.
        """

    def register(self, client: str, value: str, seconds: float) -> None:
        """Create or replace a client's record, which expires `seconds` from now."""
        with self._session():
            ttl = self._ttls[client] = max(self._ttls.pop(client, 0.0), seconds)
            if len(self._ttls) > MAX_REMEMBERED_TTLS:
                del self._ttls[next(iter(self._ttls))]
            self._append(client, value, seconds, ttl)

    def unregister(self, client: str) -> None:
        """Replace a client's record with one that has already expired."""
        with self._session(), suppress(QueueGone):
            self._send(client, "", 0, self._ttls.pop(client, 2 * MAX_LOCK_DURATION))

    def load(self) -> dict[str, str]:
        """Return the value of each record that has not expired, by client ID."""
        with self._session():
            self._append("", "", 0, CLOCK_RECORD_TTL)
            messages = peek_log(self._namespace.receiver(self._queue))
        is_partitioned = any(partition_of(each.sequence_number) for each in messages)
        if is_partitioned and all(each.partition_key != PARTITION_KEY for each in messages):
            # Live clients would seem to be dead, and would lose their exclusive queues.
            name = self._namespace.name(self._queue)
            raise DriverError(f"Service Bus: a partition of the queue {name!r} did not respond")
        records = [record for record in map(_parse_record, messages) if record is not None]
        now = max((record.enqueued for record in records), default=0.0)
        ordered = in_order(records, attrgetter("number"), attrgetter("enqueued"))
        latest = {record.client: record for record in ordered}
        return {client: each.value for client, each in latest.items() if each.expires > now}

    def _append(self, client: str, value: str, seconds: float, ttl: float) -> None:
        """Send a record, creating the queue if necessary, and delete the expired messages."""
        try:
            self._send(client, value, seconds, ttl)
        except QueueGone:
            self._namespace.create_if_missing(self._queue)
            self._send(client, value, seconds, ttl)
        self._namespace.receiver(self._queue).has_ready_message()

    def _send(self, client: str, value: str, seconds: float, ttl: float) -> None:
        body = json.dumps({"client": client, "value": value, "seconds": seconds})
        message = record_message(self._namespace, body)
        if ttl <= MAX_TTL:
            message.raw_amqp_message.header.time_to_live = math.ceil(ttl * 1000)
        if refused := self._namespace.sender(self._queue).send([message]):
            raise self._unavailable(refused[0].reason)

    @contextmanager
    def _session(self) -> Iterator[None]:
        """Serialize a call, convert its errors, and close its links afterwards."""
        with self._lock:
            try:
                yield
            except QueueGone as error:
                raise self._unavailable(error) from error
            except DriverError as error:
                if self._namespace.azure.is_denial(error):
                    raise self._unavailable(error) from error
                raise
            finally:
                # Calls are rare, and each link counts against the namespace's connection quota.
                self._namespace.close_links(self._queue)

    def _unavailable(self, reason: object) -> RegistryUnavailable:
        return RegistryUnavailable(
            f"Service Bus: the queue {self._namespace.name(self._queue)!r} cannot be used: create "
            f"it, and grant the Send and Listen rights ({reason})"
        )


def _parse_record(message: Any) -> Record | None:
    """Parse a message as a record. Returns `None` for a message from another program."""
    try:
        fields = json.loads(b"".join(message.body))
        enqueued = message.enqueued_time_utc.timestamp()
        expires = enqueued + float(fields["seconds"])
        client, value = str(fields["client"]), str(fields["value"])
        return Record(client, value, message.sequence_number, enqueued, expires)
    except PARSE_ERRORS:
        return None
