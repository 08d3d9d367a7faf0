"""The delayed message exchange, which holds a message before routing it.

Source: RabbitMQ's archived `rabbitmq_delayed_message_exchange` plugin; semantics.md 113b.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, ClassVar

from ...errors import InternalError
from ...jobs.features import MAX_JOB_DELAY
from ...jobs.names import part_named
from ...wire.properties import DELAYED_EXCHANGE, X_DELAY, Properties, has_delay, parse_delay
from ..journal import COPY_RETRY_DELAY, has_space_to_copy
from ..message import Message, copy_message
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration
from .schedule import HeldMessage, Schedule

if TYPE_CHECKING:
    from ..queues import BaseQueue
    from ..vhost import VHost
    from .held_ids import HeldIds


class DelayedExchange(Exchange):
    """An exchange that holds each message for `x-delay` milliseconds and then routes it.

    Routing is delegated to `inner`, an exchange of the type named by `x-delayed-type` that has the
    bindings. A message is routed immediately unless its `x-delay` header is a number from 1 to
    `MAX_DELAY`. Holding and releasing are O(log n) in the number of held messages.
    """

    __slots__ = (
        "_properties_cache",
        "_read_failed",
        "arrivals",
        "followed_ids",
        "incarnation",
        "inner",
        "schedule",
        "timer",
        "vhost",
    )

    type: ClassVar[str] = DELAYED_EXCHANGE

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost, inner: Exchange) -> None:
        super().__init__(declaration, vhost)
        self.routes_by_key, self.is_round_robin = False, inner.is_round_robin
        self.inner = inner
        self._bindings, self._by_destination = inner._bindings, inner._by_destination
        self.vhost = vhost
        self.timer = vhost.timers.new(self._run_due)
        """The timer that releases the earliest held message."""
        self.schedule = Schedule(vhost.broker.message_counter)
        self.followed_ids: HeldIds | None = None
        """None unless conditional publishes depend on the IDs of the held messages."""
        self._read_failed = False
        self.arrivals = 0
        """The arrival number of the most recently held message."""
        self.incarnation = ""
        """Empty until a `Ref` names one of the held messages."""
        self._properties_cache: tuple[Properties, Properties] | None = None
        """The original and the updated properties of the last released message."""

    @property
    def held(self) -> int:
        """The number of messages currently held."""
        return self.schedule.count

    def would_hold(self, message: Message) -> bool:
        """Return whether the message has a valid delay."""
        return has_delay(message.headers)

    def hold(self, message: Message) -> bool:
        """Hold the message if it has a delay. Returns False if it must be routed now."""
        if not self.would_hold(message):
            return False
        due = self.vhost.now() + parse_delay(message.headers[X_DELAY])
        self.arrivals += 1
        if self.store is not None:
            message = self.store.on_held(message, self.arrivals, due)
        self.schedule.add(HeldMessage(due, self.arrivals, message))
        if self.followed_ids is not None:
            self.followed_ids.on_hold(message, self.arrivals)
        self.schedule_timer()
        return True

    def _remove_held(self, message: Message, arrival: int) -> None:
        self.schedule.remove(arrival)
        if self.followed_ids is not None:
            self.followed_ids.on_remove(message, arrival)
        if self.store is not None:
            self.store.on_released(message, arrival)

    def restore(self, held: Iterable[tuple[int, int, Message]], arrivals: int) -> None:
        """Hold the messages of a snapshot, given as (due time, arrival number, message) tuples.

        `arrivals` is the highest arrival number assigned so far.
        """
        self.arrivals = arrivals
        for each in held:
            self.schedule.add(HeldMessage(*each))
        self.schedule_timer()

    def all_held(self) -> list[HeldMessage]:
        """Load all held messages, earliest first."""
        return list(self.held_from(-(1 << 63), 0))

    def held_from(self, due: int, arrival: int) -> Iterator[HeldMessage]:
        """Yield the held messages from a due time and arrival number on, earliest first."""
        return self.schedule.starting_at((due, arrival))

    def held_with_id(self, message_id: str) -> Iterator[list[HeldMessage]]:
        """Yield the held messages with an ID, in steps between which the lock may be released."""
        ids = self.followed_ids
        known = [ids.arrivals(message_id)] if ids is not None and ids.is_complete else None
        for arrivals in known or self.schedule.search(message_id):
            held = filter(None, map(self.schedule.held, arrivals))
            yield [each for each in held if each.message.properties.message_id == message_id]

    def discard_by_id(self, message_id: str) -> Iterator[int]:
        """Cancel the messages with an ID, in steps that each yield the number of messages removed.

        The broker lock may be released between steps.
        """
        for found in self.held_with_id(message_id):
            for _, arrival, message in found:
                self.cancel(message, arrival)
            yield len(found)

    def cancel(self, message: Message, arrival: int) -> None:
        """Remove a held message."""
        self._remove_held(message, arrival)
        if self.vhost.observer is not None:
            self.vhost.observer.on_delay_drop(self.name, message, cancelled=True)
        self.schedule_timer()

    def delete(self) -> None:
        """Discard all held messages, because the exchange is being deleted."""
        self._discard_all(cancelled=False)

    def purge(self) -> int:
        """Cancel all held messages, and return their number."""
        count = self.held
        self._discard_all(cancelled=True)
        return count

    def _discard_all(self, cancelled: bool) -> None:
        held, pages = self.schedule.clear()
        if self.followed_ids is not None:
            self.followed_ids = type(self.followed_ids)(self.schedule)
        for _, arrival, message in held:
            if self.store is not None:
                self.store.on_released(message, arrival)
            if self.vhost.observer is not None:
                self.vhost.observer.on_delay_drop(self.name, message, cancelled)
        for page in pages:
            assert self.store is not None
            self.store.on_page_discarded(page)
        self.schedule_timer()

    def bind_lazily(self, bindings: Iterable[Binding]) -> None:
        """Add the bindings immediately, because the inner exchange would not load lazy ones."""
        for binding in bindings:
            self.bind(binding)

    def validate(self, binding: Binding) -> None:
        """Validate a binding with the inner exchange."""
        self.inner.validate(binding)

    def _add(self, binding: Binding) -> None:
        self.inner._add(binding)

    def _remove(self, binding: Binding) -> None:
        self.inner._remove(binding)

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the inner exchange's destinations, ignoring the delay."""
        return self.inner.match(message, keys)

    def advance_round_robin(self) -> None:
        """Advance the inner exchange's round-robin position."""
        self.inner.advance_round_robin()

    def schedule_timer(self) -> None:
        """Set the timer to the earliest due time."""
        if (first := self.schedule.first) is None:
            self.timer.clear()
        else:
            self.timer.set(first[0])

    def _run_due(self, now: int) -> None:
        must_wait = False
        try:
            must_wait = not self._release_earliest()
            self._read_failed = False
        except InternalError:
            must_wait, is_reported, self._read_failed = True, self._read_failed, True
            if not is_reported:
                raise
        finally:
            if must_wait:
                self.timer.set(now + COPY_RETRY_DELAY)
            else:
                self.schedule_timer()

    def _release_earliest(self) -> bool:
        """Release a batch of messages. Returns False if the disk has no space for the next one."""
        # Release only the messages with the earliest due time. If the broker runs late, other
        # timers whose deadlines lie between two due times then still run in order.
        schedule, budget = self.schedule, self.vhost.work_batch_size
        earliest = first = schedule.first
        while budget and first and earliest and first[0] == earliest[0]:
            budget -= 1
            message = schedule.get(first[1])
            assert message is not None
            if not has_space_to_copy(self.vhost.journal, message):
                return False
            self._remove_held(message, first[1])
            self.vhost.release_delayed(self, message, self._released_copy(message))
            first = schedule.first
        return True

    def _released_copy(self, message: Message) -> Message:
        # Messages that shared their properties also share the updated ones.
        last = self._properties_cache
        after = last[1] if last is not None and last[0] is message.properties else None
        copy = with_delay_negated(message, after)
        self._properties_cache = message.properties, copy.properties
        return copy


def with_delay_negated(message: Message, properties: Properties | None = None) -> Message:
    """Return a copy of a message with `x-delay` negated.

    The negative value marks the message as delayed for consumers, and prevents it from being held
    again. Pass `properties` to reuse already negated properties.
    """
    if properties is None:
        delay = parse_delay(message.headers.get(X_DELAY))
        properties = message.properties.replace(headers={**message.headers, X_DELAY: -delay})
    return copy_message(message, properties)


class JobTimer(DelayedExchange):
    """The delayed message exchange in which a broker holds a work queue's delayed jobs.

    It accepts a job's longest delay, unlike RabbitMQ's plugin.
    """

    __slots__ = ("part",)

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost, inner: Exchange) -> None:
        super().__init__(declaration, vhost, inner)
        self.part = part_named(declaration.name)
        vhost.follow_ids_if_required(self)

    def would_hold(self, message: Message) -> bool:
        """Return whether the message has a valid delay."""
        return 0 < parse_delay(message.headers.get(X_DELAY)) <= MAX_JOB_DELAY


def purge_timer(queue: BaseQueue) -> int:
    """Cancel the jobs of the timer that a queue stands for, if any, and return their number.

    An exchange cannot be purged, so a sender declares a queue with the timer's name.
    """
    timer = queue.vhost.exchanges.get(queue.name)
    if not isinstance(timer, JobTimer):
        return 0
    # An application's own queue and exchange can have such a name.
    is_on_route = queue.settings.dead_letter_routing_key == queue.part.work_queue
    return timer.purge() if is_on_route else 0
