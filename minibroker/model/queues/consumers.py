"""The consumers of a queue and their round-robin order.

Source: RabbitMQ documentation, "Consumer Prefetch", "Consumer Priorities" and "Single Active
Consumer".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from ...wire.fields import Table
from ..arguments import ConsumerSettings
from .entry import Entry

if TYPE_CHECKING:
    from ..channel import Channel
    from ..naming import Receiver
    from .base import BaseQueue

UNLIMITED = (1 << 30) - 1
"""The credit of a consumer without a prefetch limit. It exceeds what fits in memory, so delivery
can decrement it without checking for a limit. Python's integer arithmetic is faster up to this
value.
"""

BACKLOG_SEEN = -1
"""A sentinel for `queue.saturated_at_seq`: an entry was ready while no consumer had credit."""

_priority = attrgetter("priority")
_turn = attrgetter("turn")
_serial = attrgetter("serial")


@dataclass(slots=True, eq=False, repr=False)
class Consumer:
    """A consumer of one queue on one channel.

    A consumer is `paused` while it is active but cannot receive deliveries, typically for lack of
    credit. A cancelled consumer is not paused, and neither is a standby for the single active
    consumer.
    """

    channel: Channel
    queue: BaseQueue
    tag: str
    settings: ConsumerSettings
    no_ack: bool = False
    exclusive: bool = False
    prefetch: int = 0
    """The requested prefetch count. 0 means unlimited."""
    callback: Callable[[Entry], None] | None = None
    credited: bool = False
    """Whether the consumer gets credit only from grants, not from acks; see `model.credit`."""
    arguments: Table = field(default_factory=dict)
    """The arguments of `basic.consume`."""
    priority: int = field(init=False)
    credit: int = field(init=False)
    """The number of further deliveries that the consumer may receive."""
    max_credit: int = field(init=False)
    """`credit` plus the number of the consumer's unacked deliveries."""
    uses_global_prefetch: bool = field(init=False)
    """Whether the channel's global prefetch limit applies. True only for classic queues."""
    active: bool = False
    paused: bool = False
    serial: int = 0
    """Increases in the order in which the queue's consumers subscribed."""
    turn: int = 0
    """The round-robin position among the queue's consumers of equal priority. Lowest is next."""
    channel_turn: int = 0
    """The position among the channel's consumers under a global prefetch limit. Lowest is next."""
    receiver: Receiver | None = None
    """The consumer's description, if the broker has a message history."""

    def __post_init__(self) -> None:
        self.priority = self.settings.priority
        self.credit = UNLIMITED if self.no_ack or not self.prefetch else self.prefetch
        if self.credited:
            self.credit = 0
        self.max_credit = self.credit
        self.uses_global_prefetch = self.queue.kind == "classic" and self.queue.stores_messages

    @property
    def has_only_global_limit(self) -> bool:
        """Whether the channel's global prefetch is the only limit that can stop the consumer."""
        return (
            self.uses_global_prefetch and (self.no_ack or not self.prefetch) and not self.credited
        )

    def __repr__(self) -> str:
        return f"<Consumer {self.tag!r} of queue {self.queue.name!r}>"


def _rank(consumer: Consumer) -> tuple[int, int]:
    return -consumer.priority, consumer.serial


def _round_robin_rank(consumer: Consumer) -> tuple[int, int]:
    return -consumer.priority, consumer.turn


def _remove_from_line(line: deque[Consumer], consumer: Consumer) -> bool:
    """Remove a consumer from a deque in round-robin order, and return whether it was there."""
    at = bisect_left(line, _round_robin_rank(consumer), key=_round_robin_rank)
    if at < len(line) and line[at] is consumer:
        del line[at]
    elif consumer in line:  # streams do not keep the order
        line.remove(consumer)
    else:
        return False
    return True


class _Delivery(NamedTuple):
    priority: int
    turn: int
    """The turn of the consumer that received the message."""
    latest_turn: int
    """The highest turn of any consumer at that time."""


@dataclass(slots=True, eq=False)
class PassedTurns:
    """The last round-robin turn that has passed for each consumer priority of a queue.

    A delivery passes the turn of its consumer, and all turns of higher priorities, because those
    consumers were skipped. It therefore supersedes earlier deliveries at the same or a higher
    priority, and the remaining ones form a stack that is sorted by priority.
    """

    default: int = 0
    """The last passed turn of every priority that is below all recorded deliveries."""
    _deliveries: list[_Delivery] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self._deliveries)

    def last(self, priority: int) -> int:
        """Return the last turn that has passed for a priority."""
        at = bisect_right(self._deliveries, priority, key=_priority)
        if not at:
            return self.default
        delivery = self._deliveries[at - 1]
        return delivery.turn if delivery.priority == priority else delivery.latest_turn

    def record_delivery(self, priority: int, turn: int, latest_turn: int) -> None:
        """Pass `turn` for one priority, and `latest_turn` for all higher priorities."""
        deliveries = self._deliveries
        while deliveries and deliveries[-1].priority >= priority:
            deliveries.pop()
        deliveries.append(_Delivery(priority, turn, latest_turn))

    def reset(self, turn: int) -> None:
        """Make `turn` the last passed turn of every priority."""
        self.default = turn
        self._deliveries.clear()

    def keep_only(self, priorities: Iterable[int]) -> None:
        """Free the records that no consumer of the given priorities needs."""
        turns = sorted((priority, self.last(priority)) for priority in set(priorities))
        self._deliveries = [_Delivery(priority, turn, turn) for priority, turn in turns]


@dataclass(slots=True, eq=False, repr=False)
class Consumers:
    """The consumers of one queue, in subscription order and in round-robin order.

    `waiting` holds the consumers that can receive a delivery now, next one first. The queue reads
    it on every publish. A consumer without credit is only in `all`.

    A classic queue in RabbitMQ notices that a consumer has no credit only when its turn comes
    (`rabbit_queue_consumers`). A consumer that regains credit before then keeps its position, and a
    consumer that was skipped moves to the back. Here, consumers without credit are never visited,
    so with `preserves_turns` the same order is computed instead, from `_passed_turns`.
    """

    single_active: bool = False
    preserves_turns: bool = False
    all: list[Consumer] = field(default_factory=list)
    waiting: deque[Consumer] = field(default_factory=deque)
    stopped: deque[Consumer] = field(default_factory=deque)
    """Consumers that the global prefetch limit stopped as a group while an entry was ready."""
    by_priority: bool = True
    """Whether the next single active consumer is chosen by priority."""
    yielding: Consumer | None = None
    """The outgoing single active consumer, paused until it has settled all its deliveries."""
    has_priorities: bool = False
    mixed_limits: bool = False
    """Whether a global prefetch limit could stop some of the consumers but not the rest."""
    has_rotation: bool = False
    """Whether delivery must call `rotate`: there are several consumers, or a handover
    is pending.
    """
    _ranked: list[Consumer] = field(default_factory=list)
    """The consumers by descending priority, and in subscription order within a priority."""
    _turn: int = 0
    _passed_turns: PassedTurns = field(default_factory=PassedTurns)

    def __len__(self) -> int:
        return len(self.all)

    @property
    def exclusive(self) -> bool:
        """Whether the queue has an exclusive consumer, which is then its only consumer."""
        return bool(self.all) and self.all[0].exclusive

    def add(self, consumer: Consumer) -> None:
        """Add a consumer and activate it, unless another one is the single active consumer."""
        if not self.single_active and self.all:
            if not self.mixed_limits and not _share_only_global_limit(self.all[0], consumer):
                self._switch_to_mixed_limits()
            if self.mixed_limits and consumer.uses_global_prefetch:
                consumer.channel.global_prefetch.individually_paused[consumer] = None
        all_stopped = self.stopped and not self.waiting
        self._update_passed_turns()
        consumer.serial = self.all[-1].serial + 1 if self.all else 0
        self.all.append(consumer)
        insort(self._ranked, consumer, key=_rank)
        self.has_priorities = self.has_priorities or consumer.priority != 0
        if not self.single_active:
            self.has_rotation = len(self.all) > 1
        if not self.single_active or len(self.all) == 1:
            self._activate(consumer)
        if all_stopped and self.stopped:
            self.stop_waiting_group()

    def _switch_to_mixed_limits(self) -> None:
        """Switch from stopping the consumers as a group to pausing them individually.

        This is required when a consumer joins that the same global prefetch limit alone would not
        stop.
        """
        self.mixed_limits = True
        if not self.all[0].uses_global_prefetch:
            return
        global_prefetch = self.all[0].channel.global_prefetch
        global_prefetch.individually_paused.update(dict.fromkeys(self.all))
        if global_prefetch.is_reached or self.stopped:
            had_backlog = bool(self.stopped)
            for consumer in [*self.stopped, *self.waiting]:
                had_backlog |= global_prefetch.starved.pop(consumer.channel_turn, None) is consumer
                self.pause(consumer)
            if had_backlog:
                self.all[0].queue.saturated_at_seq = BACKLOG_SEEN

    def stop_waiting_group(self) -> Consumer:
        """Stop all waiting consumers at their global prefetch limit; return the first to resume."""
        if self.stopped:
            self.stopped.extend(self.waiting)
            self.waiting.clear()
        else:
            self._swap_waiting_and_stopped()
        return self.stopped[0]

    def resume_stopped(self) -> None:
        """Resume the stopped consumers, behind any consumers that are already waiting."""
        if self.stopped:
            first = self.stopped[0].turn
            for consumer in reversed(self.waiting):
                first = consumer.turn = first - 1
                self.stopped.appendleft(consumer)
            self.waiting.clear()
            self._swap_waiting_and_stopped()
            self._passed_turns.reset(first - 1)

    def _swap_waiting_and_stopped(self) -> None:
        self.waiting, self.stopped = self.stopped, self.waiting
        self.all[0].queue.waiting = self.waiting

    def _remove_stopped(self, consumer: Consumer) -> None:
        """Remove one consumer from the stopped group."""
        first = self.stopped[0]
        self.stopped.remove(consumer)
        starved = consumer.channel.global_prefetch.starved
        if first is consumer:
            starved.pop(consumer.channel_turn, None)
            if self.stopped:
                starved[self.stopped[0].channel_turn] = self.stopped[0]

    def remove(self, consumer: Consumer) -> None:
        """Remove a consumer. If it was the single active consumer, activate the next one."""
        at = bisect_left(self.all, consumer.serial, key=_serial)
        if at == len(self.all) or self.all[at] is not consumer:
            return
        del self.all[at]
        del self._ranked[bisect_left(self._ranked, _rank(consumer), key=_rank)]
        if len(self._passed_turns) > 2 * len(self.all):
            self._passed_turns.keep_only(each.priority for each in self.all)
        if not self.single_active or consumer is self.yielding:
            self.yielding, self.has_rotation = None, not self.single_active and len(self.all) > 1
        self._stop_waiting(consumer)
        if len(self.all) == 1:
            self.resume_stopped()
        was_active, consumer.active, consumer.paused = consumer.active, False, False
        consumer.channel.global_prefetch.individually_paused.pop(consumer, None)
        _give_up_turn(consumer)
        if not self.all:
            consumer.channel.global_prefetch.starved.pop(consumer.channel_turn, None)
        if len(self.all) == 1 and self.mixed_limits:
            self.mixed_limits = False
            (alone,) = self.all
            alone.channel.global_prefetch.individually_paused.pop(alone, None)
            if alone.paused and alone.channel._can_deliver_to(alone):
                self.resume(self.all)
        if self.single_active and was_active and self.all:
            self._activate(self._ranked[0] if self.by_priority else self.all[0])

    def preempt_for(self, newcomer: Consumer) -> None:
        """Start a handover if `newcomer` has a higher priority than the single active consumer."""
        active = next(each for each in self.all if each.active)
        if active.priority < newcomer.priority:
            self.yielding, self.has_rotation = active, True
            self.pause(active)
            self._complete_handover(active)

    def _complete_handover(self, yielding: Consumer) -> None:
        if yielding.credit == yielding.max_credit:
            self.yielding = None
            self.has_rotation = yielding.active = yielding.paused = False
            self._activate(self._ranked[0])

    def _activate(self, consumer: Consumer) -> None:
        consumer.active = True
        self._turn += 1
        consumer.turn = self._turn
        if consumer.channel._can_deliver_to(consumer):
            self._insert(consumer)
        else:
            consumer.paused = True

    def resume(self, consumers: Iterable[Consumer]) -> None:
        """Resume paused consumers, at their old position or at the back if their turn
        has passed.
        """
        if self.yielding is not None:
            self._complete_handover(self.yielding)
            return
        self._update_passed_turns()
        for consumer in sorted(consumers, key=_turn):
            consumer.paused = False
            if consumer in self.stopped:
                self._remove_stopped(consumer)
            if not self._keeps_turn(consumer):
                self._turn += 1
                consumer.turn = self._turn
            self._insert(consumer)

    def has_kept_turn(self, consumer: Consumer) -> bool:
        """Return whether a paused consumer's turn has not passed, so `resume` keeps
        its position.
        """
        self._update_passed_turns()
        return self._keeps_turn(consumer)

    def _keeps_turn(self, consumer: Consumer) -> bool:
        if not self.preserves_turns:
            return False
        passed = self._passed_turns
        last = passed.last(consumer.priority) if self.has_priorities else passed.default
        return consumer.turn > last

    def _update_passed_turns(self) -> None:
        """Mark all turns as passed if an entry was ready while no consumer could receive it."""
        if self.all and not self.waiting:
            queue = self.all[0].queue
            if queue.message_count or queue.saturated_at_seq != queue.seq:
                self._passed_turns.reset(self._turn)

    def _insert(self, consumer: Consumer) -> None:
        waiting = self.waiting
        if not waiting or (not self.has_priorities and waiting[-1].turn < consumer.turn):
            waiting.append(consumer)
        else:
            insort(waiting, consumer, key=_round_robin_rank)

    def pause(self, consumer: Consumer) -> None:
        """Pause a consumer that cannot receive further deliveries."""
        self._stop_waiting(consumer)
        consumer.paused = consumer.active

    def _stop_waiting(self, consumer: Consumer) -> None:
        if consumer.paused and not self.stopped:
            return
        if consumer.active and _remove_from_line(self.waiting, consumer):
            if not self.waiting:
                consumer.queue.saturated_at_seq = consumer.queue.seq
        elif consumer in self.stopped:
            self._remove_stopped(consumer)
            consumer.queue.saturated_at_seq = BACKLOG_SEEN

    def rotate(self, consumer: Consumer) -> None:
        """Move the first consumer to the back after a delivery, or pause it if it has no credit."""
        self._turn = turn = self._turn + 1
        if self.has_priorities:
            self._passed_turns.record_delivery(consumer.priority, consumer.turn, turn)
        else:
            self._passed_turns.default = consumer.turn
        consumer.turn = turn
        self.waiting.popleft()
        if not consumer.credit:
            consumer.paused = True
            if not self.waiting:
                consumer.queue.saturated_at_seq = consumer.queue.seq
        elif self.has_priorities:
            self._insert(consumer)
        else:
            self.waiting.append(consumer)

    def clear(self) -> list[Consumer]:
        """Remove and return all consumers, because the queue was deleted."""
        removed, self.all, self._ranked = self.all, [], []
        for consumer in removed:
            consumer.channel.global_prefetch.individually_paused.pop(consumer, None)
            consumer.channel.global_prefetch.starved.pop(consumer.channel_turn, None)
            _give_up_turn(consumer)
            consumer.active = consumer.paused = False
        self.waiting.clear()
        self.stopped.clear()
        self.yielding = None
        self.has_rotation = self.mixed_limits = False
        return removed


def _give_up_turn(consumer: Consumer) -> None:
    if (shared := consumer.channel.connection._prefetch) is not None:
        shared.starved.pop(consumer, None)


def _share_only_global_limit(one: Consumer, other: Consumer) -> bool:
    """Return whether two consumers always stop together, and so keep their relative order."""
    return (
        one.channel is other.channel
        and one.priority == other.priority
        and one.has_only_global_limit
        and other.has_only_global_limit
    )


NO_CONSUMERS = Consumers()
"""The empty set shared by all queues that never had a consumer. Must not be modified."""
