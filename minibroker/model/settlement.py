"""Deliveries that were settled: in which order the queues hear of them, and how many at a time.

Source: RabbitMQ documentation, "Consumer Acknowledgements", and RabbitMQ's `rabbit_channel`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from operator import attrgetter
from typing import TYPE_CHECKING, TypeAlias, cast

from .queues import BaseQueue, Consumer, Entry

if TYPE_CHECKING:
    from .channel import Channel
    from .vhost import VHost

Place: TypeAlias = tuple[str, int, int, str]
"""What groups are sorted by."""

_consumer = attrgetter("consumer")
_queue = attrgetter("queue")


@dataclass(slots=True, eq=False)
class Settlement:
    """Deliveries that were settled, and how."""

    entries: list[Entry]
    cause: str
    """`ack`, `nack`, `reject`, or `recover`, `lost` and `unseen` for what only goes back."""
    requeue: bool = False
    much: bool = False
    """Whether it is a part, maybe a small one, of much that is settled at one time."""


def groups(settlement: Settlement) -> Iterable[list[Entry]]:
    """The entries by queue and consumer, sorted by the names of both.

    RabbitMQ tells its queues in this order, and each group is dealt again before the next one
    arrives (`rabbit_channel:foreach_per_queue`). Each `get` that is requeued is a group of its own.
    A classic queue gets all that a lost channel held as one group.
    """
    entries = settlement.entries
    if len(entries) > 1 and _is_of_one_consumer(entries):
        return (entries,)
    groups: dict[object, list[Entry]] = {}
    at_once = settlement.cause == "lost"
    for entry in entries:
        queue = entry.queue
        key: object = entry.consumer or (entry if settlement.requeue else queue)
        if at_once and queue.kind == "classic":
            key = queue
        groups.setdefault(key, []).append(entry)
    if len(groups) < 2:
        return groups.values()

    def place_of(group: list[Entry]) -> Place:
        return _place(group[0].queue, group[0].consumer, at_once, group[0].tag)

    by_name: dict[object, list[Entry]] = {}
    for group in sorted(groups.values(), key=place_of):
        by_name.setdefault((group[0].queue, place_of(group)), []).extend(group)
    return by_name.values()


def in_order(settlement: Settlement) -> list[Entry]:
    """The entries of much that is settled, as `groups` has them, without a list for each group."""
    entries = settlement.entries
    consumers = dict.fromkeys(map(_consumer, entries))
    if len(consumers) > 1:
        if None in consumers:
            return [entry for group in groups(settlement) for entry in group]
        ranks = _ranks(cast("Iterable[Consumer]", consumers), settlement.cause == "lost")
        return sorted(entries, key=lambda entry: ranks[entry.consumer])
    if None in consumers and len({*map(_queue, entries)}) > 1:  # each would be a group
        return sorted(entries, key=attrgetter("queue.name"))
    return entries


def _ranks(consumers: Iterable[Consumer], at_once: bool) -> dict[Consumer | None, int]:
    """The places of their groups; `at_once` says that a classic queue sees all of them at once."""
    together: dict[object, list[Consumer]] = {}
    for consumer in consumers:
        queue = consumer.queue
        key = queue if at_once and queue.kind == "classic" else consumer
        together.setdefault(key, []).append(consumer)
    in_order = sorted(together.values(), key=lambda each: _place(each[0].queue, each[0], at_once))
    return {consumer: rank for rank, group in enumerate(in_order) for consumer in group}


def _is_of_one_consumer(entries: list[Entry]) -> bool:
    consumer = entries[0].consumer
    return consumer is not None and {*map(_consumer, entries)} == {consumer}


def _place(queue: BaseQueue, consumer: Consumer | None, is_lost: bool, tag: int = 0) -> Place:
    """Where the group of a consumer stands, or that of the `get` with a delivery tag."""
    by_age = is_lost and queue.kind == "quorum" and queue.vhost.profile.quorum_returns_by_age
    if consumer is None:
        return queue.name, 2 if by_age else 0, tag, ""
    return queue.name, 1, consumer.place if by_age else 0, consumer.tag


class SettlementBacklog:
    """Large settlements of one virtual host, which are carried out in pieces. Not thread-safe.

    Their tags are invalid at once, but their entries count as unacked until the queues are told.
    Others are served between the pieces. The caller may run `go_on` until nothing is left;
    otherwise a timer does.
    """

    def __init__(self, vhost: VHost) -> None:
        self._vhost = vhost
        self._left: deque[tuple[Channel, Settlement]] = deque()
        self._ordered: Settlement | None = None
        """That whose entries are in order; its last one is the next: so pieces are cut off without
        touching the rest."""
        self._timer = vhost.timers.new(self._run)

    def __bool__(self) -> bool:
        return bool(self._left)

    def add(self, channel: Channel, settlement: Settlement) -> None:
        """Take over a settlement of a channel; its list of entries is changed from now on."""
        self._left.append((channel, settlement))
        self._timer.set(self._vhost.now())

    def _run(self, now: int) -> None:
        if self.go_on():
            self._timer.set(now)

    def go_on(self) -> bool:
        """Carry out the next piece; whether there are more."""
        if self._left:
            channel, rest = self._left[0]
            if rest is not self._ordered:
                self._ordered = rest
                rest.entries = in_order(rest)
                rest.entries.reverse()
            most = self._vhost.most
            entries = rest.entries[-most:]
            del rest.entries[-most:]
            entries.reverse()
            if not rest.entries:
                self._left.popleft()
            channel.carry_out(Settlement(entries, rest.cause, rest.requeue))
            if not self._left or self._left[0][0] is not channel:
                channel.resume()
        return bool(self._left)

    def entries(self) -> Iterator[Entry]:
        """All entries that are left."""
        for _, rest in self._left:
            yield from rest.entries
