"""The prefetch limits (`basic.qos`), and resuming the consumers that regain credit.

Source: RabbitMQ documentation, "Consumer Prefetch"; RabbitMQ's `rabbit_limiter`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from operator import attrgetter
from typing import TYPE_CHECKING

from sortedcontainers import SortedDict

from ...errors import NotImplementedByBroker
from ..connection_prefetch import ConnectionPrefetch
from ..queues import BaseQueue, Consumer, Entry

if TYPE_CHECKING:
    from . import Channel

_channel_turn = attrgetter("channel_turn")


class GlobalPrefetch:
    """A channel-wide limit on unacked deliveries.

    The count starts with the deliveries that are unacked when the limit is set. It rises with each
    delivery to a classic queue consumer, and falls with each settled consumer delivery. At the
    limit, classic queues stop delivering, even to auto-ack consumers.

    If this limit alone can stop a queue's consumers, they are not paused one by one. The queue
    checks the limit when it has an entry, and stops them as a group, so the cost per message is
    independent of the number of consumers. If other consumers of the queue could continue, each
    affected consumer is paused individually, because it loses its turn.
    """

    def __init__(self) -> None:
        self.limit: int | None = None
        """The limit, or None if there is none."""
        self.unacked = 0
        """The number of deliveries that count towards the limit."""
        self.individually_paused: dict[Consumer, None] = {}
        """Consumers that must be paused one by one: they have their own limit, or share their queue
        with consumers that this limit does not affect.
        """
        self.starved: SortedDict[int, Consumer] = SortedDict()
        """The first consumer of each queue that has a ready entry but is stopped by this limit,
        keyed by `channel_turn`.
        """
        self._last_turn = 0

    def set(self, limit: int | None, unacked: int) -> None:
        """Set the limit, or remove it with None. `unacked` is the channel's current
        unacked count.
        """
        if limit is None:
            self.unacked = 0
        elif self.limit is None:
            self.unacked = unacked  # includes `get` deliveries, which are never subtracted
        self.limit = limit

    @property
    def is_reached(self) -> bool:
        """Whether the limit is reached, so that classic queues must stop delivering."""
        return self.limit is not None and self.unacked >= self.limit

    def move_to_back(self, consumer: Consumer) -> None:
        """Move a consumer to the back of the channel's rotation."""
        self._last_turn = consumer.channel_turn = self._last_turn + 1

    def block_if_reached(self, consumer: Consumer) -> bool:
        """Return whether the limit blocks a consumer whose turn it is.

        If it does, the queue's waiting consumers are stopped, and the queue dispatches again once
        the count drops below the limit.
        """
        if not consumer.uses_global_prefetch or not self.is_reached:
            return False
        consumers = consumer.queue.consumers
        first = consumers.stop_waiting_group() if consumers.has_rotation else consumer
        self.starved[first.channel_turn] = first
        return True

    def on_deliver(self, consumer: Consumer) -> None:
        """Count a delivery to a classic queue consumer, and pause consumers at the limit."""
        self.unacked += 1
        self.starved.pop(consumer.channel_turn, None)
        self.move_to_back(consumer)
        if self.is_reached:
            for other in self._in_dispatch_order(paused=False):
                other.queue.consumers.pause(other)

    def on_settle(self, count: int) -> None:
        """Subtract settled deliveries, of whichever consumers, as `rabbit_limiter` does."""
        if self.unacked:
            self.unacked -= count
            for consumer in self._in_dispatch_order(paused=True):
                consumers = consumer.queue.consumers
                if consumer.channel._can_deliver_to(consumer) and consumers.has_kept_turn(consumer):
                    consumers.resume((consumer,))

    def _in_dispatch_order(self, paused: bool) -> list[Consumer]:
        """Return the paused or the running members of `individually_paused`, in dispatch order.

        In that order each consumer is at one end of its queue's rotation, and is found without a
        search.
        """
        return sorted(
            [each for each in self.individually_paused if each.paused is paused],
            key=_dispatch_order,
        )

    def dispatch_starved(self, before: int = sys.maxsize) -> None:
        """Dispatch the starved queues in turn while the limit allows, up to the turn `before`."""
        starved = self.starved
        while starved and not self.is_reached and starved.peekitem(0)[0] < before:
            _, consumer = starved.popitem(0)
            if not consumer.queue.deleted:
                consumer.queue.consumers.resume_stopped()
                consumer.queue.dispatch()


def _dispatch_order(consumer: Consumer) -> tuple[int, int]:
    return -consumer.priority, consumer.turn


def qos(self: Channel, prefetch_count: int, global_: bool = False, prefetch_size: int = 0) -> None:
    """Limit the number of unacked deliveries (`basic.qos`).

    Args:
        prefetch_count: The limit, at most 65,535. 0 means unlimited.
        global_: If false, the limit applies to each consumer started on this channel from now
            on, and any channel-wide limit is removed. If true, the limit is shared by all
            consumers of the channel, in addition to their own limits. A profile without global
            QoS treats true as false.
        prefetch_size: Must be 0.

    Raises:
        NotImplementedByBroker: `prefetch_size` is not 0.
        ValueError: `prefetch_count` is out of range.
    """
    with self.lock:
        self._ensure_open()
        if prefetch_size:
            raise NotImplementedByBroker(f"prefetch_size!=0 ({prefetch_size})")
        if not 0 <= prefetch_count <= 0xFFFF:
            raise ValueError(f"prefetch_count must be 0 to 65535, not {prefetch_count}")
        if global_ and self.vhost.profile.global_qos:
            self._set_global_prefetch(prefetch_count or None)
        else:
            self._prefetch = prefetch_count
            if self.global_prefetch.limit is not None:
                self._set_global_prefetch(None)


def _set_global_prefetch(self: Channel, limit: int | None) -> None:
    self.global_prefetch.set(limit, len(self._unacked))
    self._tracks_deliveries = True
    for queue in {
        consumer.queue for consumer in self.consumers.values() if consumer.uses_global_prefetch
    }:
        queue.on_shared_limit_change()
    for consumer in self.consumers.values():
        if not self._can_deliver_to(consumer):
            consumer.queue.consumers.pause(consumer)
    self._resume()


def _join_connection_prefetch(self: Channel, shared: ConnectionPrefetch) -> None:
    self._inspects_acks = self._tracks_deliveries = True
    for entry in self._unacked_entries():
        shared.on_deliver(entry)
    for queue in {consumer.queue for consumer in self.consumers.values()}:
        queue.on_shared_limit_change()


def _can_deliver_to(self: Channel, consumer: Consumer) -> bool:
    """Return whether a consumer of this channel can receive a delivery now."""
    if self.closed or self.connection.closed:
        return False
    if self.connection._congested and consumer.queue.stores_messages:
        return False
    if consumer in self.global_prefetch.individually_paused and self.global_prefetch.is_reached:
        return False
    shared = self.connection._prefetch
    return consumer.credit > 0 and (shared is None or consumer not in shared.starved)


def _can_resume(self: Channel, consumer: Consumer) -> bool:
    """Return whether a paused or stopped consumer can receive deliveries again."""
    if consumer in consumer.queue.consumers.stopped:
        return not self.global_prefetch.is_reached
    return consumer.paused and self._can_deliver_to(consumer)


def _track_delivery(self: Channel, entry: Entry) -> None:
    """Record a delivery for the shared prefetch limits and the ack timeouts.

    Called only while `_tracks_deliveries` is set.
    """
    if (shared := self.connection._prefetch) is not None:
        shared.on_deliver(entry)
        if self._tracks_deliveries is shared:
            return
    consumer = entry.consumer
    limited = self.global_prefetch.limit is not None
    if limited and consumer is not None and consumer.uses_global_prefetch:
        # Move the consumer to the end so its queue resumes last: queues share the limit in
        # turn.
        self.consumers[consumer.tag] = self.consumers.pop(consumer.tag)
        self.global_prefetch.on_deliver(consumer)
    self._watch_timeouts(entry)
    self._tracks_deliveries = limited or shared or False


def _ack_under_global_prefetch(self: Channel, consumer: Consumer) -> None:
    """Account for one ack under a global prefetch limit, and resume consumers."""
    self.global_prefetch.on_settle(1)
    if consumer is consumer.queue.consumers.yielding:
        consumer.queue.dispatch(consumer)
    candidates = {consumer: None, **self.global_prefetch.individually_paused}
    self._resume(sorted(candidates, key=_channel_turn) if len(candidates) > 1 else candidates)


def _resume(self: Channel, candidates: Iterable[Consumer] | None = None) -> None:
    """Resume the paused consumers that have credit again.

    All consumers of a queue are resumed before the queue dispatches; otherwise the first one
    would be served ahead of one with a higher priority. `candidates` must be sorted by
    `channel_turn`. None means all consumers of the channel.
    """
    paused: dict[BaseQueue, list[Consumer]] = {}
    for consumer in self.consumers.values() if candidates is None else candidates:
        if consumer.paused and self._can_deliver_to(consumer):
            paused.setdefault(consumer.queue, []).append(consumer)
    for queue, consumers in paused.items():
        self.global_prefetch.dispatch_starved(consumers[0].channel_turn)
        queue.consumers.resume([each for each in consumers if self._can_deliver_to(each)])
        queue.dispatch()
    self.global_prefetch.dispatch_starved()
