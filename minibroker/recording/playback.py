"""Building blocks for replaying a recording: its topology, its messages and their timing."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from itertools import islice
from threading import TIMEOUT_MAX

from ..common.indexed_dict import IndexedDict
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

type BindingKey = tuple[bool, str, str, str, bytes]


@dataclass(slots=True)
class VHostTopology:
    """The exchanges, queues and bindings of one virtual host, in order of declaration."""

    exchanges: dict[str, ExchangeDeclared] = field(default_factory=dict)
    queues: IndexedDict[str, QueueDeclared] = field(default_factory=IndexedDict)
    bindings: IndexedDict[BindingKey, Bound] = field(default_factory=IndexedDict)

    def delete(self, name: str, *, is_queue: bool) -> None:
        """Remove a queue or an exchange together with its bindings."""
        (self.queues if is_queue else self.exchanges).pop(name, None)
        self.bindings.remove_group(_destination, (is_queue, name))
        if not is_queue:
            self.bindings.remove_group(_source, name)


def _destination(_: BindingKey, bound: Bound) -> tuple[bool, str]:
    return bound.to_queue, bound.destination


def _source(_: BindingKey, bound: Bound) -> str:
    return bound.source


def _owner(_: str, queue: QueueDeclared) -> int | None:
    return queue.connection if queue.exclusive else None


class Topology:
    """The exchanges, queues and bindings that result from a sequence of events. Not thread-safe.

    Args:
        forget: Whether to apply deletions. If false, the topology keeps everything that was
            ever declared.
    """

    def __init__(self, *, forget: bool = True) -> None:
        self.vhosts: dict[str, VHostTopology] = {}
        self.changed: list[ExchangeDeclared | QueueDeclared] = []
        """Redeclarations with different settings. `vhosts` keeps the first declaration."""
        self._forget = forget

    def take(self, event: Event) -> None:
        """Apply one event. Events that do not change the topology are ignored.

        Args:
            event: An event from a proxy or a trace.
        """
        if isinstance(event, ExchangeDeclared | QueueDeclared):
            self._declare(event)
        elif isinstance(event, Bound):
            self._vhost_of(event).bindings.setdefault(_key(event), event)
        elif self._forget:
            self._remove(event)

    def _vhost_of(self, event: Event) -> VHostTopology:
        if event.vhost not in self.vhosts:
            self.vhosts[event.vhost] = VHostTopology()
        return self.vhosts[event.vhost]

    def _declare(self, event: ExchangeDeclared | QueueDeclared) -> None:
        if event.passive:
            return
        declared = self._vhost_of(event)
        before: ExchangeDeclared | QueueDeclared
        if isinstance(event, ExchangeDeclared):
            before = declared.exchanges.setdefault(event.exchange, event)
        else:
            before = declared.queues.setdefault(event.queue, event)
        if _settings(before) != _settings(event):
            self.changed.append(event)

    def _remove(self, event: Event) -> None:
        declared = self._vhost_of(event)
        if isinstance(event, Unbound):
            declared.bindings.pop(_key(event), None)
        elif isinstance(event, ExchangeDeleted):
            declared.delete(event.exchange, is_queue=False)
        elif isinstance(event, QueueDeleted):
            declared.delete(event.queue, is_queue=True)
        elif isinstance(event, Closed) and event.channel == 0:
            for name in declared.queues.select(_owner, event.connection):
                declared.delete(name, is_queue=True)


def _comparable(arguments: Table) -> bytes:
    """Encode arguments so that they compare equal regardless of order, as on a broker."""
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
    """A filter for published messages, using shell-style patterns (`*`, `?`, `[ab]`).

    Args:
        exchange: The pattern that the exchange name must match.
        routing_key: The pattern that the routing key must match.
        count: The maximum number of messages, or `None` for no limit.
    """

    exchange: str = "*"
    routing_key: str = "*"
    count: int | None = None

    def takes(self, event: Published) -> bool:
        """Check a message against the exchange and routing key patterns.

        Args:
            event: The published message.

        Returns:
            Whether both patterns match. `count` is not considered.
        """
        return fnmatchcase(event.exchange, self.exchange) and fnmatchcase(
            event.routing_key, self.routing_key
        )


def publishes(events: Iterable[Event], selection: Selection | None = None) -> Iterator[Published]:
    """Extract the published messages from a sequence of events.

    Messages published in a transaction appear at the commit, with the commit's time. They are
    omitted if the transaction was not committed.

    Args:
        events: The events, such as a `Trace`.
        selection: The filter to apply. `None` selects all messages.

    Returns:
        An iterator over the selected messages.
    """
    selection = selection or Selection()
    return islice(filter(selection.takes, _committed(events)), selection.count)


def _committed(events: Iterable[Event]) -> Iterator[Published]:
    held: IndexedDict[tuple[int, int], list[Published]] = IndexedDict()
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
            held.pop(channel, None)
            if event.channel == 0:
                held.remove_group(_connection, event.connection)


def _connection(channel: tuple[int, int], _: object) -> int:
    return channel[0]


def paced(
    messages: Iterable[Published],
    speed: float | None,
    now: Callable[[], float],
    wait: Callable[[float], bool],
) -> Iterator[Published]:
    """Yield messages with their recorded timing, starting immediately with the first.

    An overdue message is yielded without waiting, and later messages keep their original schedule.

    Args:
        messages: The messages, in recorded order.
        speed: The speed relative to the recording; 2 is twice as fast. `None` does not wait.
        now: Returns the time of a monotonic clock, in seconds.
        wait: Called before each message with the number of seconds to wait. Returning `True` stops
            the iteration.

    Yields:
        Each message when it is due.
    """
    began = now()
    first: float | None = None
    for message in messages:
        if first is None:
            began, first = now(), message.at
        left = 0.0
        if speed is not None:
            left = max(began + (message.at - first) / 1000 / speed - now(), 0.0)
        # Called even for 0 seconds, so that it can stop the iteration.
        if wait(min(left, TIMEOUT_MAX)):
            return
        yield message
