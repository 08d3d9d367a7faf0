"""Applying acks, rejections and requeues to queues, in RabbitMQ's order and in batches.

Source: RabbitMQ documentation, "Consumer Acknowledgements"; RabbitMQ's `rabbit_channel`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from operator import attrgetter
from typing import TYPE_CHECKING, cast

from .queues import BaseQueue, Consumer, Entry

if TYPE_CHECKING:
    from .channel import Channel
    from .vhost import VHost

type SortKey = tuple[str, int, int, str]
"""The key that orders the groups of a settlement."""

_consumer = attrgetter("consumer")
_queue = attrgetter("queue")


@dataclass(slots=True, eq=False)
class Settlement:
    """A set of deliveries that were settled together, and how they were settled."""

    entries: list[Entry]
    cause: str
    """`ack`, `nack`, `reject` or `maxlen`; or `recover`, `lost` or `unseen`, which requeue."""
    requeue: bool = False
    in_batches: bool = False
    """Whether to use the backlog even for few entries, because they are part of a
    large operation.
    """


def group_by_consumer(settlement: Settlement) -> Iterable[list[Entry]]:
    """Group a settlement's entries by queue and consumer, sorted by queue name and consumer tag.

    RabbitMQ notifies its queues in this order, and each group is redelivered before the next one
    arrives (`rabbit_channel:foreach_per_queue`). Each requeued `get` delivery forms its own group.
    A classic queue receives all entries of a closed channel as one group.
    """
    entries = settlement.entries
    if len(entries) > 1 and _has_single_consumer(entries):
        return (entries,)
    groups: dict[object, list[Entry]] = {}
    is_lost = settlement.cause == "lost"
    for entry in entries:
        queue = entry.queue
        key: object = entry.consumer or (entry if settlement.requeue else queue)
        if is_lost and queue.kind == "classic":
            key = queue
        groups.setdefault(key, []).append(entry)
    if len(groups) < 2:
        return groups.values()

    def sort_key(group: list[Entry]) -> SortKey:
        return _sort_key(group[0].queue, group[0].consumer, is_lost, group[0].tag)

    by_name: dict[object, list[Entry]] = {}
    for group in sorted(groups.values(), key=sort_key):
        by_name.setdefault((group[0].queue, sort_key(group)), []).extend(group)
    return by_name.values()


def flatten_groups(settlement: Settlement) -> list[Entry]:
    """Return the entries in the order of `group_by_consumer`, without building a list per group."""
    entries = settlement.entries
    consumers = dict.fromkeys(map(_consumer, entries))
    if len(consumers) > 1:
        if None in consumers:
            return [entry for group in group_by_consumer(settlement) for entry in group]
        ranks = _group_ranks(cast("Iterable[Consumer]", consumers), settlement.cause == "lost")
        return sorted(entries, key=lambda entry: ranks[entry.consumer])
    if None in consumers and len({*map(_queue, entries)}) > 1:  # avoid a group per `get`
        return sorted(entries, key=attrgetter("queue.name"))
    return entries


def _group_ranks(consumers: Iterable[Consumer], is_lost: bool) -> dict[Consumer | None, int]:
    """Rank consumers in group order. With `is_lost`, a classic queue's consumers share a rank."""
    together: dict[object, list[Consumer]] = {}
    for consumer in consumers:
        queue = consumer.queue
        key = queue if is_lost and queue.kind == "classic" else consumer
        together.setdefault(key, []).append(consumer)
    ordered = sorted(together.values(), key=lambda each: _sort_key(each[0].queue, each[0], is_lost))
    return {consumer: rank for rank, group in enumerate(ordered) for consumer in group}


def _has_single_consumer(entries: list[Entry]) -> bool:
    consumer = entries[0].consumer
    return consumer is not None and {*map(_consumer, entries)} == {consumer}


def _sort_key(queue: BaseQueue, consumer: Consumer | None, is_lost: bool, tag: int = 0) -> SortKey:
    """Return the sort key of a consumer's group, or of the `get` delivery with `tag`."""
    by_age = is_lost and queue.kind == "quorum" and queue.vhost.profile.quorum_returns_by_age
    if consumer is None:
        return queue.name, 2 if by_age else 0, tag, ""
    return queue.name, 1, consumer.channel_turn if by_age else 0, consumer.tag


class SettlementBacklog:
    """A virtual host's large settlements, which are applied in batches. Not thread-safe.

    Their delivery tags become invalid immediately, but the entries count as unacked until their
    batch is applied. Other clients are served between batches. The caller may call `step` until the
    backlog is empty; otherwise a timer does.
    """

    def __init__(self, vhost: VHost) -> None:
        self._vhost = vhost
        self._pending: deque[tuple[Channel, Settlement]] = deque()
        self._ordered: Settlement | None = None
        """The settlement whose entries are already sorted. They are in reverse order, so that a
        batch can be cut off the end without moving the rest.
        """
        self._timer = vhost.timers.new(self._run)

    def __bool__(self) -> bool:
        return bool(self._pending)

    def add(self, channel: Channel, settlement: Settlement) -> None:
        """Queue a channel's settlement, taking ownership of its list of entries."""
        self._pending.append((channel, settlement))
        self._timer.set(self._vhost.now())

    def _run(self, now: int) -> None:
        if self.step():
            self._timer.set(now)

    def step(self) -> bool:
        """Apply the next batch. Returns whether more remain."""
        if self._pending:
            channel, rest = self._pending[0]
            if rest is not self._ordered:
                self._ordered = rest
                rest.entries = flatten_groups(rest)
                rest.entries.reverse()
            batch_size = self._vhost.work_batch_size
            entries = rest.entries[-batch_size:]
            del rest.entries[-batch_size:]
            entries.reverse()
            if not rest.entries:
                self._pending.popleft()
            channel._apply_settlement(Settlement(entries, rest.cause, rest.requeue))
            if not self._pending or self._pending[0][0] is not channel:
                channel._resume()
        return bool(self._pending)

    def entries(self) -> Iterator[Entry]:
        """Iterate over all entries that have not been applied yet."""
        for _, rest in self._pending:
            yield from rest.entries
