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

SIZES = (100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 50_000_000, 100_000_000)
"""Upper bounds of the body size histogram's buckets, in bytes."""


def count_size(sizes: list[int], size: int) -> None:
    """Add a body size to its histogram bucket and to the total, which is the last element."""
    sizes[bisect_left(SIZES, size)] += 1
    sizes[-1] += size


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


_counted = attrgetter(
    "handed",
    "passed",
    "gets",
    "gets_unacked",
    "gets_in_vain",
    "acked",
    "requeued",
    "count_returned",
)


def queue_counts(queues: Iterable[BaseQueue]) -> Counts:
    """Return the summed delivery statistics of some queues."""
    # With thousands of queues, most are unused. Each would cost 2 µs and add nothing.
    used = [each for each in queues if each.seq or each.handed or each.gets_in_vain]
    sums = list(map(sum, zip(*map(_counted, used), strict=True))) or [0] * 8
    handed, passed, gets, gets_unacked, gets_in_vain, acked, requeued, returned = sums
    return {
        "deliver": handed - gets + gets_unacked,
        "deliver_no_ack": passed - gets_unacked,
        "get": gets - gets_unacked,
        "get_no_ack": gets_unacked,
        "get_empty": gets_in_vain,
        "deliver_get": handed + passed,
        "redeliver": requeued - returned,
        "ack": acked,
    }


def exchange_counts(exchange: Exchange) -> Counts:
    """Return the number of messages published into and out of an exchange."""
    return {
        "publish_in": exchange.published,
        "publish_out": exchange.published + exchange.spread,
    }


def channel_counts(channel: Channel) -> Counts:
    """Return the channel statistics that can be derived without a per-message counter.

    `publish` is only available in confirm mode. `deliver` and `deliver_no_ack` are omitted if the
    channel has had both manual-ack and auto-ack consumers.
    """
    sent = {"publish": channel.published} if channel.confirms else {}
    dealt = {}
    if channel.had_consumers != (True, True):
        kind = "deliver" if channel.had_consumers[0] else "deliver_no_ack"
        dealt[kind] = channel.last_tag - channel.gets
    return {
        **sent,
        **answers(channel),
        **dealt,
        "get": channel.gets - channel.gets_unacked,
        "get_no_ack": channel.gets_unacked,
        "deliver_get": channel.last_tag,
    }


def answers(channel: Channel) -> Counts:
    """Return how many of a channel's publishes were confirmed, returned and dropped."""
    return {
        "confirm": channel.published,
        "return_unroutable": channel.returned,
        "drop_unroutable": channel.dropped,
    }


def vhost_counts(vhost: VHost) -> Counts:
    """Return the statistics of a virtual host since the broker started."""
    published = sum([exchange.published for exchange in vhost.exchanges.values()])
    channels = [channel for each in vhost.connections for channel in each.channels]
    queues = queue_counts(vhost.queues.values())
    return add_up((vhost.gone, {"publish": published}, queues, *map(answers, channels)))


def add_up(several: Iterable[Counts]) -> Counts:
    """Sum several sets of counters by name."""
    total: Counter[str] = Counter()
    for each in several:
        total.update(each)
    return total
