"""Message statistics, under the names that RabbitMQ uses.

Queues, exchanges and channels keep their own counters. This module sums them, including the
counters of deleted objects, so that totals never decrease.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from operator import attrgetter
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .channel import Channel
    from .exchanges import Exchange
    from .queues import BaseQueue
    from .vhost import VHost

SIZE_BUCKETS = (100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 50_000_000, 100_000_000)
"""Upper bounds of the body size histogram's buckets, in bytes."""


def count_size(histogram: list[int], size: int) -> None:
    """Add a body size to its histogram bucket and to the total, which is the last element."""
    histogram[bisect_left(SIZE_BUCKETS, size)] += 1
    histogram[-1] += size


Counts = dict[str, int]
"""Counters by their RabbitMQ names. Zero values are included."""


@dataclass(slots=True)
class Churn:
    """Counts of created and closed connections, channels and queues, under RabbitMQ's names."""

    connection_created: int = 0
    connection_closed: int = 0
    channel_created: int = 0
    channel_closed: int = 0
    queue_declared: int = 0
    queue_created: int = 0
    queue_deleted: int = 0


_queue_counters = attrgetter(
    "delivered_manual_ack",
    "delivered_auto_ack",
    "gets",
    "get_no_ack",
    "get_empty",
    "acked",
    "requeued",
    "requeued_ready",
)


def queue_counts(queues: Iterable[BaseQueue]) -> Counts:
    """Return the summed delivery statistics of some queues."""
    # With thousands of queues, most are unused. Each would cost 2 µs and add nothing.
    used = [each for each in queues if each.seq or each.delivered_manual_ack or each.get_empty]
    sums = list(map(sum, zip(*map(_queue_counters, used), strict=True))) or [0] * 8
    manual_ack, auto_ack, gets, get_no_ack, get_empty, acked, requeued, still_ready = sums
    return {
        "deliver": manual_ack - gets + get_no_ack,
        "deliver_no_ack": auto_ack - get_no_ack,
        "get": gets - get_no_ack,
        "get_no_ack": get_no_ack,
        "get_empty": get_empty,
        "deliver_get": manual_ack + auto_ack,
        "redeliver": requeued - still_ready,
        "ack": acked,
    }


def exchange_counts(exchange: Exchange) -> Counts:
    """Return the number of messages published into and out of an exchange."""
    return {
        "publish_in": exchange.published,
        "publish_out": exchange.published + exchange.extra_copies,
    }


def channel_counts(channel: Channel) -> Counts:
    """Return the channel statistics that can be derived without a per-message counter.

    `publish` is only available in confirm mode. `deliver` and `deliver_no_ack` are omitted if the
    channel has had both manual-ack and auto-ack consumers.
    """
    sent = {"publish": channel._published} if channel._confirm_mode else {}
    delivered = {}
    if channel._had_consumers != (True, True):
        kind = "deliver" if channel._had_consumers[0] else "deliver_no_ack"
        delivered[kind] = channel._last_tag - channel._gets
    return {
        **sent,
        **publish_outcomes(channel),
        **delivered,
        "get": channel._gets - channel.get_no_ack,
        "get_no_ack": channel.get_no_ack,
        "deliver_get": channel._last_tag,
    }


def publish_outcomes(channel: Channel) -> Counts:
    """Return how many of a channel's publishes were confirmed, returned and dropped."""
    return {
        "confirm": channel._published,
        "return_unroutable": channel._returned,
        "drop_unroutable": channel._dropped,
    }


def vhost_counts(vhost: VHost) -> Counts:
    """Return the statistics of a virtual host since the broker started."""
    published = sum([exchange.published for exchange in vhost.exchanges.values()])
    channels = [channel for each in vhost.connections for channel in each.channels]
    queues = queue_counts(vhost.queues.values())
    return sum_counts(
        (vhost.deleted_counts, {"publish": published}, queues, *map(publish_outcomes, channels))
    )


def sum_counts(counts: Iterable[Counts]) -> Counts:
    """Sum several sets of counters by name."""
    total: Counter[str] = Counter()
    for each in counts:
        total.update(each)
    return total
