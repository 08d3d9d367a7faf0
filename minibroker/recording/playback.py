"""What it takes to play a recording back: its topology, its messages, and their timing."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from itertools import islice
from typing import TypeAlias

from ..wire.amqp import encode_table
from ..wire.fields import Table
from .events import (
    Bound,
    Closed,
    Event,
    ExchangeDeclared,
    ExchangeDeleted,
    Published,
    QueueDeclared,
    QueueDeleted,
    Selected,
    Transacted,
    Unbound,
)

BindingKey: TypeAlias = tuple[bool, str, str, str, bytes]


@dataclass(slots=True)
class VHostTopology:
    """What was declared in one virtual host, by name, in the order of the declarations."""

    exchanges: dict[str, ExchangeDeclared] = field(default_factory=dict)
    queues: dict[str, QueueDeclared] = field(default_factory=dict)
    bindings: dict[BindingKey, Bound] = field(default_factory=dict)

    def delete(self, name: str, *, is_queue: bool) -> None:
        """Forget a queue or an exchange with its bindings."""
        (self.queues if is_queue else self.exchanges).pop(name, None)
        for key, bound in list(self.bindings.items()):
            leads_there = (bound.to_queue, bound.destination) == (is_queue, name)
            if leads_there or (not is_queue and bound.source == name):
                del self.bindings[key]


class Topology:
    """Exchanges, queues and bindings, as the events that it takes leave them. Not thread-safe."""

    def __init__(self, *, forget: bool = True) -> None:
        """What was deleted is forgotten; or else, it is all that ever was there."""
        self.vhosts: dict[str, VHostTopology] = {}
        self.changed: list[ExchangeDeclared | QueueDeclared] = []
        """What was declared again with other settings, and is not in `vhosts` for that."""
        self._forget = forget

    def take(self, event: Event) -> None:
        """Take one event; those that change nothing are ignored."""
        if isinstance(event, ExchangeDeclared | QueueDeclared):
            self._declare(event)
        elif isinstance(event, Bound):
            self._of(event).bindings.setdefault(_key(event), event)
        elif self._forget:
            self._remove(event)

    def _of(self, event: Event) -> VHostTopology:
        return self.vhosts.setdefault(event.vhost, VHostTopology())

    def _declare(self, event: ExchangeDeclared | QueueDeclared) -> None:
        if event.passive:
            return
        declared = self._of(event)
        before: ExchangeDeclared | QueueDeclared
        if isinstance(event, ExchangeDeclared):
            before = declared.exchanges.setdefault(event.exchange, event)
        else:
            before = declared.queues.setdefault(event.queue, event)
        if _settings(before) != _settings(event):
            self.changed.append(event)

    def _remove(self, event: Event) -> None:
        declared = self._of(event)
        if isinstance(event, Unbound):
            declared.bindings.pop(_key(event), None)
        elif isinstance(event, ExchangeDeleted):
            declared.delete(event.exchange, is_queue=False)
        elif isinstance(event, QueueDeleted):
            declared.delete(event.queue, is_queue=True)
        elif isinstance(event, Closed) and event.channel == 0:
            for name, queue in list(declared.queues.items()):
                if queue.exclusive and queue.connection == event.connection:
                    declared.delete(name, is_queue=True)


def _comparable(arguments: Table) -> bytes:
    """Equal for the same arguments in any order, as for a broker."""
    return encode_table({name: arguments[name] for name in sorted(arguments)})


def _key(event: Bound | Unbound) -> BindingKey:
    arguments = _comparable(event.arguments)
    return event.to_queue, event.destination, event.source, event.routing_key, arguments


def _settings(event: ExchangeDeclared | QueueDeclared) -> tuple[object, ...]:
    arguments = _comparable(event.arguments)
    if isinstance(event, ExchangeDeclared):
        return event.type, event.durable, event.auto_delete, event.internal, arguments
    return event.durable, event.exclusive, event.auto_delete, arguments


@dataclass(slots=True)
class Selection:
    """Which messages: patterns as of file names (`*`, `?`, `[ab]`), and at most so many."""

    exchange: str = "*"
    routing_key: str = "*"
    count: int | None = None

    def takes(self, event: Published) -> bool:
        """Whether a message is one of them."""
        return fnmatchcase(event.exchange, self.exchange) and fnmatchcase(
            event.routing_key, self.routing_key
        )


def publishes(events: Iterable[Event], selection: Selection | None = None) -> Iterator[Published]:
    """The messages of a trace that are selected.

    Those of a transaction come when it was committed, with that time, and not at all if it was not.
    """
    selection = selection or Selection()
    return islice(filter(selection.takes, _committed(events)), selection.count)


def _committed(events: Iterable[Event]) -> Iterator[Published]:
    held: dict[tuple[int, int], list[Published]] = {}
    for event in events:
        channel = event.connection, event.channel
        if isinstance(event, Published):
            if channel in held:
                held[channel].append(event)
            else:
                yield event
        elif isinstance(event, Selected) and event.mode == "tx":
            held.setdefault(channel, [])
        elif isinstance(event, Transacted) and channel in held:
            messages, held[channel] = held[channel], []
            if event.outcome == "commit":
                yield from (replace(message, at=event.at) for message in messages)
        elif isinstance(event, Closed):
            for connection, number in list(held):
                if connection == event.connection and event.channel in (0, number):
                    del held[connection, number]


def paced(
    messages: Iterable[Published],
    speed: float | None,
    now: Callable[[], float],
    wait: Callable[[float], bool],
) -> Iterator[Published]:
    """Each message when it is due, the first one at once.

    `speed` is how many times as fast as it was, None for without waiting. `now` gives seconds of a
    clock that never goes back; `wait` gets seconds to wait, and returns True to end it all. What is
    late is not waited for, and what follows keeps its own time.
    """
    began = now()
    first: float | None = None
    for message in messages:
        if first is None:
            began, first = now(), message.at
        left = 0.0
        if speed is not None:
            left = max(began + (message.at - first) / 1000 / speed - now(), 0.0)
        if wait(left):  # also for no time: it may have been told to end
            return
        yield message
