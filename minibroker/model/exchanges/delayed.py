"""The delayed message exchange, which holds a message before routing it.

Source: RabbitMQ's archived `rabbitmq_delayed_message_exchange` plugin; semantics.md 113b.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, ClassVar

from sortedcontainers import SortedDict

from ...wire.fields import FieldValue
from ...wire.properties import Properties
from ..journal import COPY_RETRY_DELAY, has_space_to_copy
from ..message import Message, copy_message
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration

if TYPE_CHECKING:
    from ..vhost import VHost

X_DELAY = "x-delay"
MAX_DELAY = 2**32 - 1
"""The plugin's maximum delay, in milliseconds. Messages with a longer one are routed
immediately.
"""
INTEGER = re.compile(r"([+-]?)0*([0-9]{1,100})")
"""An integer of bounded length, because Python refuses to convert thousands of digits."""


class DelayedExchange(Exchange):
    """An exchange that holds each message for `x-delay` milliseconds and then routes it.

    Routing is delegated to `inner`, an exchange of the type named by `x-delayed-type` that has the
    bindings. A message is routed immediately unless its `x-delay` header is a number from 1 to
    `MAX_DELAY`. Holding and releasing are O(log n) in the number of held messages.
    """

    __slots__ = ("_held", "_properties_cache", "arrivals", "inner", "timer", "vhost")

    type: ClassVar[str] = "x-delayed-message"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost, inner: Exchange) -> None:
        super().__init__(declaration, vhost)
        self.routes_by_key, self.is_round_robin = False, inner.is_round_robin
        self.inner = inner
        self._bindings, self._by_destination = inner._bindings, inner._by_destination
        self.vhost = vhost
        self.timer = vhost.timers.new(self._run_due)
        """The timer that releases the earliest held message."""
        # Keyed by due time in milliseconds, then by arrival number.
        self._held: SortedDict[tuple[int, int], Message] = SortedDict()
        self.arrivals = 0
        """The arrival number of the most recently held message."""
        self._properties_cache: tuple[Properties, Properties] | None = None
        """The original and the updated properties of the last released message."""

    @property
    def held(self) -> int:
        """The number of messages currently held."""
        return len(self._held)

    def would_hold(self, message: Message) -> bool:
        """Return whether the message has a valid delay."""
        return 0 < parse_delay(message.headers.get(X_DELAY)) <= MAX_DELAY

    def hold(self, message: Message) -> bool:
        """Hold the message if it has a delay. Returns False if it must be routed now."""
        if not self.would_hold(message):
            return False
        due = self.vhost.now() + parse_delay(message.headers[X_DELAY])
        self.arrivals += 1
        if self.store is not None:
            self.store.on_held(message, self.arrivals, due)
        self._put(due, self.arrivals, message)
        self._schedule_timer()
        return True

    def _put(self, due: int, arrival: int, message: Message) -> None:
        self._held[due, arrival] = message
        counter = self.vhost.broker.message_counter
        if counter is not None:
            counter.add(message)

    def _on_released(self, message: Message, arrival: int) -> None:
        if self.store is not None:
            self.store.on_released(message, arrival)
        counter = self.vhost.broker.message_counter
        if counter is not None:
            counter.remove(message)

    def restore(self, held: list[tuple[int, int, Message]], arrivals: int) -> None:
        """Restore held messages after a restart, from (due time, arrival number, message) tuples.

        `arrivals` is the highest arrival number assigned so far.
        """
        self.arrivals = arrivals
        for due, arrival, message in held:
            self._put(due, arrival, message)
        self._schedule_timer()

    def shift_times_earlier(self, position: int, milliseconds: int) -> None:
        """Move the due times of messages stored before a log position `milliseconds` earlier."""
        held = self.all_held()
        self._held.clear()
        for due, arrival, message in held:
            is_older = 0 < message.position < position
            self._held[due - milliseconds * is_older, arrival] = message
        self._schedule_timer()

    def all_held(self) -> list[tuple[int, int, Message]]:
        """Return (due time, arrival number, message) for each held message, earliest first."""
        return [(due, arrival, message) for (due, arrival), message in self._held.items()]

    def held_from(self, due: int, arrival: int) -> Iterator[tuple[int, int, Message]]:
        """Yield (due time, arrival number, message) tuples, starting at the given key."""
        for key in self._held.irange((due, arrival)):
            yield *key, self._held[key]

    def delete(self) -> None:
        """Discard all held messages, because the exchange is being deleted."""
        for (_, arrival), message in self._held.items():
            self._on_released(message, arrival)
            if self.vhost.observer is not None:
                self.vhost.observer.on_delay_drop(self.name, message)
        self._held.clear()
        self._schedule_timer()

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

    def _schedule_timer(self) -> None:
        if not self._held:
            self.timer.clear()
        elif (due := self._held.peekitem(0)[0][0]) != self.timer.when:
            self.timer.set(due)

    def _run_due(self, now: int) -> None:
        # Release only the messages with the earliest due time. If the broker runs late, other
        # timers whose deadlines lie between two due times then still run in order.
        due = self._held.peekitem(0)[0][0]
        budget, has_space = self.vhost.work_batch_size, True
        try:
            while budget and self._held and self._held.peekitem(0)[0][0] == due:
                budget -= 1
                has_space = has_space_to_copy(self.vhost.journal, self._held.peekitem(0)[1])
                if not has_space:
                    break
                (_, arrival), message = self._held.popitem(0)
                self._on_released(message, arrival)
                self.vhost.release_delayed(self, message, self._released_copy(message))
        finally:
            if has_space:
                self._schedule_timer()
            else:
                self.timer.set(now + COPY_RETRY_DELAY)

    def _released_copy(self, message: Message) -> Message:
        # Messages that shared their properties also share the updated ones.
        last = self._properties_cache
        after = last[1] if last is not None and last[0] is message.properties else None
        copy = with_delay_negated(message, after)
        self._properties_cache = message.properties, copy.properties
        return copy

    def _check(self) -> None:
        super()._check()
        self.inner._check()
        due = self._held.peekitem(0)[0][0] if self._held else None
        is_postponed = due is not None and self.store is not None and due <= self.vhost.now()
        assert self.timer.when == due or (is_postponed and self.timer.when is not None)


def parse_delay(value: FieldValue) -> int:
    """Convert an `x-delay` value to an integer, or 0 if invalid. Numeric strings count, too."""
    if isinstance(value, str) and (match := INTEGER.fullmatch(value)):
        return int(match[1] + match[2])
    if isinstance(value, bool) or not isinstance(value, int | float | Decimal):
        return 0
    return int(value) if math.isfinite(value) else 0


def with_delay_negated(message: Message, properties: Properties | None = None) -> Message:
    """Return a copy of a message with `x-delay` negated.

    The negative value marks the message as delayed for consumers, and prevents it from being held
    again. Pass `properties` to reuse already negated properties.
    """
    if properties is None:
        delay = parse_delay(message.headers.get(X_DELAY))
        properties = message.properties.replace(headers={**message.headers, X_DELAY: -delay})
    return copy_message(message, properties)
