"""A record of a connection's declarations, which are replayed after a reconnect.

The AMQP methods are stored as they were called. A deleted queue or exchange is removed with its
bindings. An auto-delete queue is removed when its last consumer on this connection is cancelled,
because the broker then deletes it.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from minibroker.wire.amqp.spec import (
    ExchangeBind,
    ExchangeDeclare,
    ExchangeDelete,
    ExchangeUnbind,
    MethodRecord,
    QueueBind,
    QueueDeclare,
    QueueDelete,
    QueueUnbind,
)

type Bind = QueueBind | ExchangeBind
type End = tuple[bool, str]
"""A queue or an exchange: whether it is a queue, and its name."""
type Route = tuple[str, str]
"""An exchange and a routing key."""
type Key = tuple[bool, str, str, str, str]
"""A binding: whether it leads to a queue, its destination, source, routing key and arguments."""
ANY_PATTERN = "#"
"""The routing key under which all binding keys with a wildcard are indexed."""


class Topology:
    """Exchanges, queues and bindings, in the order of their declaration. Not thread-safe."""

    def __init__(self) -> None:
        self.exchanges: dict[str, ExchangeDeclare] = {}
        self.queues: dict[str, QueueDeclare] = {}
        """The queues by their actual names. A server-named queue's record has an empty name."""
        self.described: dict[str, QueueDeclare] = {}
        """The declared queues that the broker has described, including their default type."""
        self._bindings: dict[Key, Bind] = {}
        self._ends: dict[End | Route, dict[Key, Bind]] = {}
        """The bindings by each of their ends, and by their route."""
        self.matches: dict[Route, list[QueueBind]] = {}
        """The cache of `named_queues`. Every change replaces it."""
        self.changes = 0
        """A counter that increases whenever something is declared, bound or deleted."""
        self._added: deque[tuple[int, MethodRecord, Any]] = deque(maxlen=16)
        """The latest purely additive changes: their numbers, and the arguments of `record`."""

    @property
    def bindings(self) -> list[Bind]:
        """A copy of the list of bindings."""
        return list(self._bindings.values())

    def bindings_at(self, place: End | Route) -> list[Bind]:
        """Return the bindings of a queue or an exchange, or an exchange's bindings with one key."""
        return list(self._ends.get(place, {}).values())

    def record(self, method: MethodRecord, answer: Any = None) -> None:
        """Record a successful declaration, binding or deletion. Other methods are ignored."""
        before: object = None
        match method:
            case ExchangeDeclare(passive=False):
                before = self.exchanges.get(method.exchange, method)
                self.exchanges[method.exchange] = method
            case QueueDeclare(passive=False):
                before = self.queues.get(answer.queue, method)
                self.queues[answer.queue] = method
                if before != method:
                    self.described.pop(answer.queue, None)
            case QueueBind() | ExchangeBind() if method[0]:  # "" is the last declared queue
                key = _key(method)
                before = self._bindings[key] = method
                for end in _places_of(key):
                    self._ends.setdefault(end, {})[key] = method
            case QueueUnbind() | ExchangeUnbind():
                self._unbind(_key(method))
            case ExchangeDelete():
                self.exchanges.pop(method.exchange, None)
                self._unbind(*self._ends.get((False, method.exchange), ()))
            case QueueDelete():
                self.forget_queue(method.queue)
            case _:
                return
        if before == method:
            self._added.append((self.changes, method, answer))
        self.changes += 1
        self.matches = {}

    def added_since(self, changes: int) -> Topology | None:
        """Return the additions since a value of `changes`, or `None` after removals or too many."""
        added = Topology()
        for number, method, answer in list(self._added):
            if number >= changes:
                added.record(method, answer)
        return added if added.changes == self.changes - changes else None

    def _unbind(self, *keys: Key) -> None:
        for key in keys:
            self._bindings.pop(key, None)
            for end in _places_of(key):
                some = self._ends.get(end, {})
                if some.pop(key, None) is not None and not some:
                    self._ends.pop(end, None)

    def forget_queue(self, name: str) -> None:
        """Remove a queue and its bindings."""
        self.changes += 1
        self.queues.pop(name, None)
        self.described.pop(name, None)
        self._unbind(*self._ends.get((True, name), ()))
        self.matches = {}

    def declarations_of(self, queue: str) -> list[MethodRecord]:
        """Return the methods that recreate a queue, or check for one declared elsewhere."""
        if queue not in self.queues:
            return [QueueDeclare(queue, passive=True)]
        bindings = self.bindings_at((True, queue))
        exchanges = [
            self.exchanges[each[1]] for each in bindings if self.is_auto_delete((False, each[1]))
        ]
        return [self.queues[queue], *exchanges, *bindings]

    def is_auto_delete(self, end: End) -> bool:
        """Return whether this connection has declared a queue or an exchange as auto-delete."""
        is_queue, name = end
        declared = self.queues.get(name) if is_queue else self.exchanges.get(name)
        return declared is not None and declared.auto_delete

    def rename(self, old: str, new: str) -> None:
        """Record the new name of a server-named queue."""
        self.queues[new] = self.queues[old]
        for each in self.bindings_at((True, old)):
            self.record(QueueBind(new, *each[1:]))
        self.forget_queue(old)


def _key(method: Bind | QueueUnbind | ExchangeUnbind) -> Key:
    """Return the key of a binding, which is the same for its bind and unbind methods."""
    of_queue = isinstance(method, (QueueBind, QueueUnbind))
    return of_queue, method[0], method[1], method[2], repr(sorted(method.arguments.items()))


def ends_of(method: ExchangeDeclare | QueueDeclare | Bind) -> tuple[End, ...]:
    """Return the queue or exchange that a method declares, or the two ends of a binding."""
    if isinstance(method, ExchangeDeclare | QueueDeclare):
        return ((isinstance(method, QueueDeclare), method[0]),)
    return _ends_of(_key(method))


def _ends_of(key: Key) -> tuple[End, ...]:
    return key[:2], (False, key[2])


def _places_of(key: Key) -> tuple[End | Route, ...]:
    is_pattern = "*" in key[3] or "#" in key[3]
    return *_ends_of(key), (key[2], ANY_PATTERN if is_pattern else key[3])
