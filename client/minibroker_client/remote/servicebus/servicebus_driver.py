"""The Azure Service Bus driver. It has one sender and one receiver per queue in use.

The service has two behaviours that this driver cannot disable. First, a message that reaches the
queue's MaxDeliveryCount (2000 for queues created here, 10 by default) moves to `$DeadLetterQueue`,
regardless of `x-delivery-limit` and `x-dead-letter-exchange`. Second, the service deletes an
expired message or moves it there. For a queue with `x-dead-letter-exchange`, the driver therefore
sets no native TTL, and the client that leases an expired message dead-letters it.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable, Sequence
from typing import Any

from ...transport.base import Address
from ...transport.renamed import DRIVER_NAMES, with_old_names
from ..driver import MIB, DriverError, Features, Leased, Outgoing, Put, QueueInfo, Refused
from ..facts import LocalFacts
from ..kombu import is_asked_for
from ..shared import by_queue, grouped, prefix_of_names, purge_by_leasing, wall_clock
from ..transport import RemoteTransport
from .fact_log import FactLog
from .links import QueueGone
from .messages import entity_name, leased_of, message_in, queue_name, unwrapped, wrapped
from .namespace import SHORTEST_LOCK, Namespace
from .receiver import LockedMessage, Receiver, readable

logger = logging.getLogger(__name__)
FEATURES = Features(
    wake_up=True,
    longest_wait=2.0,
    max_message_size=100 * MIB,  # the Premium tier's limit; Standard rejects over 256 KiB
    batch=250,
    refresh=5.0,
)
LEASE = 30.0
KOMBUS_LOCK = 60.0
"""The lock duration, in seconds, of queues that Kombu creates. Kombu does not renew
locks itself.
"""
LONGEST_LOCK = 300.0
"""The longest lock duration that the service accepts, in seconds."""
SLICE = 0.2
"""Seconds between checks in `lease` for messages that another thread has read from the socket."""
PURGED = 250
"""Messages that a purge receives and deletes per batch."""
FACTS = "minibroker-facts"


@with_old_names(DRIVER_NAMES)
class ServiceBusDriver:
    """A driver for one Service Bus namespace. Thread-safe, except for its topology store."""

    features = FEATURES

    def __init__(self, address: Address) -> None:
        """Connect to the namespace named by the host, with a policy's name and key as credentials.

        The transport options are `lease` (the expected lock duration of the queues), `prefix` (for
        queue names), `create` and `envelope`. With `create=False`, no queue is created or deleted,
        and declarations are local to this process. With `envelope`, Kombu's `queue_name_prefix` and
        `peek_lock_seconds` (the default for `lease`) also apply.
        """
        options = address.options
        self.wraps = is_asked_for(options)
        lock = options.get("peek_lock_seconds", KOMBUS_LOCK) if self.wraps else LEASE
        self.lease_seconds = float(options.get("lease", lock))
        if not 0 < self.lease_seconds <= LONGEST_LOCK:
            raise ValueError(
                f"lease must be more than 0 and at most {LONGEST_LOCK:g} s, not "
                f"{self.lease_seconds:g}"
            )
        creates = bool(options.get("create", True))
        prefix = prefix_of_names(address)
        named = entity_name if self.wraps else queue_name
        self.namespace = Namespace(address, prefix, creates, self.lease_seconds, named)
        self._keeps_dead: set[str] = set()
        """Queues with a dead-letter exchange, whose messages the service must not expire."""
        self._claims: dict[str, str] = {}
        """The queue that uses each lower-cased Service Bus name."""
        self._interrupted = False
        self._held: dict[str, int] = {}
        """The number of messages that this driver has leased from each queue."""
        self.topology: Any = LocalFacts.of((address.hostname, address.port, prefix))
        if creates:
            self.namespace.create(FACTS, keeps_expired=True)
            self.topology = FactLog(self.namespace, FACTS)

    # -- Queues

    def register_queue(self, queue: QueueInfo) -> None:
        """Reserve the queue's name, and record whether the service may expire its messages."""
        self._claim(queue.name)
        if "x-dead-letter-exchange" in queue.arguments:
            self._keeps_dead.add(queue.name)

    def _claim(self, queue: str) -> str:
        """Reserve a queue's case-insensitive Service Bus name, and return the queue that has it."""
        return self._claims.setdefault(self.namespace.name(queue).lower(), queue)

    def declare(self, queue: QueueInfo) -> None:
        """Create the queue if permitted. An existing queue is not changed."""
        other = self._claim(queue.name)
        if other != queue.name:
            text = "Service Bus: queue {!r} conflicts with {!r}, because names are case-insensitive"
            raise DriverError(text.format(queue.name, other))
        self.namespace.create(queue.name)

    def delete(self, queue: str) -> None:
        """Delete the queue, or purge it if the management API is not available."""
        if not self.namespace.delete(queue):
            self.purge(queue)
        self.namespace.close_links(queue)
        self.forget(queue)

    def forget(self, queue: str) -> None:
        """Release the queue's name and state. Its links are closed after the idle timeout."""
        self._claims.pop(self.namespace.name(queue).lower(), None)
        self._keeps_dead.discard(queue)
        self._held.pop(queue, None)

    def size(self, queue: str) -> int:
        """Return the number of ready messages, including messages leased by other clients."""
        try:
            count = self.namespace.size(queue)
        except QueueGone:
            return 0
        return max(count - self._held.get(queue, 0), 0)

    def purge(self, queue: str) -> int:
        """Receive and complete all ready messages, and return their number."""
        return purge_by_leasing(self, queue, PURGED)

    # -- Messages

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Send the messages in batches, in order within each queue."""
        answer = Put()
        for queue, places in grouped(range(len(batch)), lambda place: batch[place].queue).items():
            refused = self._send(queue, [(batch[place], 0) for place in places])
            answer.refused += [each._replace(place=places[each.place]) for each in refused]
        return answer

    def _send(self, queue: str, going: Iterable[tuple[Outgoing, int]]) -> list[Refused]:
        """Send messages, each with its count of earlier deliveries, and return the rejections."""
        kind = self.namespace.azure.bus.ServiceBusMessage
        now = wall_clock()
        lives = queue not in self._keeps_dead
        messages = [
            message_in(wrapped(each) if self.wraps else each, kind, now, lives, count)
            for each, count in going
        ]
        try:
            return self.namespace.sender(queue).send(messages)
        except QueueGone as error:
            text = f"queue {queue!r} does not exist: {error}"
            return [Refused(place, text) for place in range(len(messages))]

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Grant credit on all links, wait for a message, then drain the unused credit."""
        self._interrupted = False
        end = time.monotonic() + wait
        asked: list[tuple[str, Receiver]] = []
        for queue, most in wanted:
            receiver = self.namespace.receiver(queue)
            try:
                receiver.offer(most)
            except QueueGone:
                continue
            asked.append((queue, receiver))
        receivers = [receiver for _, receiver in asked]
        while receivers and not self._interrupted and (left := end - time.monotonic()) > 0:
            readable(receivers, min(left, SLICE))
            # not `any`: poll all, to detect lost links
            if sum(receiver.look() for receiver in receivers):
                break
        for receiver in receivers:
            receiver.withdraw()
        if not receivers and wait:
            time.sleep(min(wait, SLICE))
        return [self._leased(queue, held) for queue, receiver in asked
                for held in receiver.collect()]  # fmt: skip

    def interrupt(self) -> None:
        """Make a waiting `lease` call drain its credit and return."""
        self._interrupted = True

    def _leased(self, queue: str, held: LockedMessage) -> Leased:
        found = leased_of(held.message, queue, held)
        self._held[queue] = self._held.get(queue, 0) + 1
        until = held.message.locked_until_utc
        if until is not None and self.lease_seconds > SHORTEST_LOCK:
            seconds = until.timestamp() - time.time()
            if seconds < self.lease_seconds * 0.8:  # trust the queue's actual lock over the option
                shorter = max(seconds, SHORTEST_LOCK)
                text = "queue %r locks messages for %.0f s, so using lease=%.0f instead of %g"
                logger.info(text, queue, shorter, shorter, self.lease_seconds)
                self.lease_seconds = shorter
        return unwrapped(found) if self.wraps else found

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Complete the messages, and return the lost leases."""
        return self._settle(leases, Receiver.complete)

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        """Abandon the messages. With a delay, send scheduled copies and complete the originals."""
        if delay <= 0:
            self._settle(leases, Receiver.abandon)
            return
        for queue, mine in by_queue(leases).items():
            again = [(Outgoing(queue, each.message, each.expires, delay), each.deliveries + 1)
                     for each in mine]  # fmt: skip
            refused = {each.place for each in self._send(queue, again)}
            sent = [each for place, each in enumerate(mine) if place not in refused]
            self._settle(sent, Receiver.complete)
            self._settle([mine[place] for place in refused], Receiver.abandon)

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Renew the message locks, and return the lost leases."""
        return self._settle(leases, Receiver.renew, ends=False)

    def _settle(self, leases: Sequence[Leased], how: Any, ends: bool = True) -> list[Leased]:
        """Apply a `Receiver` operation to the leases of each queue, and return the lost leases."""
        lost: list[Leased] = []
        for queue, mine in by_queue(leases).items():
            try:
                done = how(self.namespace.receiver(queue), [each.token for each in mine])
            except QueueGone:
                continue
            lost += [each for each, was_there in zip(mine, done, strict=True) if not was_there]
            over = len(mine) if ends else done.count(False)
            self._held[queue] = max(self._held.get(queue, 0) - over, 0)
        return lost

    def close(self) -> None:
        """Close all connections. Leased messages stay locked until their locks expire."""
        self.namespace.close()


transport = RemoteTransport(ServiceBusDriver, FEATURES)
