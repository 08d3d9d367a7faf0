"""The delayed message exchange: holds a message, then routes it as another type would.

Source: RabbitMQ's archived plugin `rabbitmq_delayed_message_exchange`; semantics.md 113b.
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
from ..message import Message, copied
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration

if TYPE_CHECKING:
    from ..vhost import VHost

X_DELAY = "x-delay"
LONGEST = 2**32 - 1
"""Milliseconds. The plugin holds no longer: a message with a longer delay is routed at once."""
INTEGER = re.compile(r"([+-]?)0*([0-9]{1,100})")
"""Bounded, as Python refuses to convert thousands of digits."""


class DelayedExchange(Exchange):
    """Holds a message for the milliseconds in its header `x-delay`, then routes it.

    `inner` is an exchange of the type named by the argument `x-delayed-type`; it has the
    bindings. A message without a delay, or with one that is not a number between 1 and
    `LONGEST`, is routed at once. Holding and releasing are O(log held).
    """

    __slots__ = ("_held", "_last", "arrivals", "inner", "timer", "vhost")

    type: ClassVar[str] = "x-delayed-message"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost, inner: Exchange) -> None:
        super().__init__(declaration, vhost)
        self.routes_by_key, self.takes_turns = False, inner.takes_turns
        self.inner = inner
        self._bindings, self._by_destination = inner._bindings, inner._by_destination
        self.vhost = vhost
        self.timer = vhost.timers.new(self._run_due)
        """When it lets go of the first one that it holds."""
        # By the time they are due in milliseconds, then by the order of their arrival.
        self._held: SortedDict[tuple[int, int], Message] = SortedDict()
        self.arrivals = 0
        """The number of the last message that ever arrived to be held."""
        self._last: tuple[Properties, Properties] | None = None
        """The properties of the last message that was released, before and after."""

    @property
    def held(self) -> int:
        """How many messages wait for their time."""
        return len(self._held)

    def holds(self, message: Message) -> bool:
        """Whether the message has a delay."""
        return 0 < milliseconds_in(message.headers.get(X_DELAY)) <= LONGEST

    def hold(self, message: Message) -> bool:
        """Keep the message if it has a delay; False: route it now."""
        if not self.holds(message):
            return False
        due = self.vhost.now() + milliseconds_in(message.headers[X_DELAY])
        self.arrivals += 1
        if self.place is not None:
            self.place.held(message, self.arrivals, due)
        self._held[due, self.arrivals] = message
        self._arm()
        return True

    def restore(self, held: list[tuple[int, int, Message]], arrivals: int) -> None:
        """Take over what was held before a restart: due time, arrival and message of each.

        `arrivals` is the number of the last one that ever arrived.
        """
        self.arrivals = arrivals
        for due, arrival, message in held:
            self._held[due, arrival] = message
        self._arm()

    def bring_forward(self, position: int, milliseconds: int) -> None:
        """What the log had before a position is due so much earlier than was thought."""
        held = self.all_held()
        self._held.clear()
        for due, arrival, message in held:
            is_older = 0 < message.position < position
            self._held[due - milliseconds * is_older, arrival] = message
        self._arm()

    def all_held(self) -> list[tuple[int, int, Message]]:
        """What is held: due time, arrival and message of each, in order of time."""
        return [(due, arrival, message) for (due, arrival), message in self._held.items()]

    def held_from(self, due: int, arrival: int) -> Iterator[tuple[int, int, Message]]:
        """As `all_held`, from a due time and an arrival on."""
        for key in self._held.irange((due, arrival)):
            yield *key, self._held[key]

    def delete(self) -> None:
        """Give up all messages that are held: they are gone with the exchange."""
        if self.place is not None:
            for (_, arrival), message in self._held.items():
                self.place.released(message, arrival)
        self._held.clear()
        self._arm()

    def bind_later(self, bindings: Iterable[Binding]) -> None:
        """At once: the inner type is not asked first whether there are any."""
        for binding in bindings:
            self.bind(binding)

    def validate(self, binding: Binding) -> None:
        """As the inner type does."""
        self.inner.validate(binding)

    def _add(self, binding: Binding) -> None:
        self.inner._add(binding)

    def _remove(self, binding: Binding) -> None:
        self.inner._remove(binding)

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """As the inner type does, whatever the delay."""
        return self.inner.match(message, keys)

    def next_turn(self) -> None:
        """As the inner type does."""
        self.inner.next_turn()

    def _arm(self) -> None:
        if not self._held:
            self.timer.clear()
        elif (due := self._held.peekitem(0)[0][0]) != self.timer.when:
            self.timer.set(due)

    def _run_due(self, now: int) -> None:
        # Only what is due at the one time the timer was set for: when the broker is late,
        # deadlines of others that lie between two of ours run between them.
        due = self._held.peekitem(0)[0][0]
        left = self.vhost.most
        try:
            while left and self._held and self._held.peekitem(0)[0][0] == due:
                left -= 1
                (_, arrival), message = self._held.popitem(0)
                if self.place is not None:
                    self.place.released(message, arrival)
                self.vhost.release(self, message, self._released(message))
        finally:
            self._arm()

    def _released(self, message: Message) -> Message:
        # Messages with the same properties travel on with the same ones.
        last = self._last
        after = last[1] if last is not None and last[0] is message.properties else None
        travelling = released(message, after)
        self._last = message.properties, travelling.properties
        return travelling

    def _check(self) -> None:
        super()._check()
        self.inner._check()
        assert self.timer.when == (self._held.peekitem(0)[0][0] if self._held else None)


def milliseconds_in(value: FieldValue) -> int:
    """A delay as a whole number; 0 for what is none. The plugin reads digits in a string too."""
    if isinstance(value, str) and (match := INTEGER.fullmatch(value)):
        return int(match[1] + match[2])
    if isinstance(value, bool) or not isinstance(value, int | float | Decimal):
        return 0
    return int(value) if math.isfinite(value) else 0


def released(message: Message, properties: Properties | None = None) -> Message:
    """The message with its delay negated: no exchange holds it again, and consumers can tell.

    `properties` are those with the delay negated, if they are known.
    """
    if properties is None:
        delay = milliseconds_in(message.headers[X_DELAY])
        properties = message.properties.replace(headers={**message.headers, X_DELAY: -delay})
    return copied(message, properties)
