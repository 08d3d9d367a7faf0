"""What happened to messages, under the names of RabbitMQ's statistics.

Queues, exchanges and channels count what they do. This module adds that up, including the counts of
those that were deleted, so that sums only grow.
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
"""Bytes: the upper ends of the classes into which bodies are counted."""


def count_size(sizes: list[int], size: int) -> None:
    """Count a body that came over a socket: in its class, and in the sum, which is the last."""
    sizes[bisect_left(SIZES, size)] += 1
    sizes[-1] += size


Counts = dict[str, int]
"""By the names that RabbitMQ has for them; 0 is among them."""


@dataclass(slots=True)
class Churn:
    """How much came and went in a broker, by the names that RabbitMQ has for it."""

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
    """What happened in queues."""
    # Of thousands most were never used: they cost 2 µs each, and add nothing.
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
    """What went through an exchange."""
    return {
        "publish_in": exchange.published,
        "publish_out": exchange.published + exchange.spread,
    }


def channel_counts(channel: Channel) -> Counts:
    """What was done on a channel, as far as that is known without a count for each message.

    Publishes are known in confirm mode only, deliveries unless only some of the consumers ack.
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
    """What became of the messages that a channel published."""
    return {
        "confirm": channel.published,
        "return_unroutable": channel.returned,
        "drop_unroutable": channel.dropped,
    }


def vhost_counts(vhost: VHost) -> Counts:
    """What happened in a virtual host since the broker began."""
    published = sum([exchange.published for exchange in vhost.exchanges.values()])
    channels = [channel for each in vhost.connections for channel in each.channels]
    queues = queue_counts(vhost.queues.values())
    return add_up((vhost.gone, {"publish": published}, queues, *map(answers, channels)))


def add_up(several: Iterable[Counts]) -> Counts:
    """The sums of counts of the same names."""
    total: Counter[str] = Counter()
    for each in several:
        total.update(each)
    return total
