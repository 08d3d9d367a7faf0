"""A record of a connection's declarations, which are replayed after a reconnect.

The AMQP methods are stored as they were called. A deleted queue or exchange is removed with its
bindings. An auto-delete queue is removed when its last consumer on this connection is cancelled,
because the broker then deletes it.
"""

from __future__ import annotations

from collections import deque
from typing import Any, TypeAlias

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

Bind: TypeAlias = QueueBind | ExchangeBind
Key: TypeAlias = tuple[bool, str, str, str, str]
"""Whether a binding leads to a queue; its destination, source, routing key and arguments."""


class Topology:
    """Exchanges, queues and bindings, in the order in which they came. One thread at a time."""

    def __init__(self) -> None:
        self.exchanges: dict[str, ExchangeDeclare] = {}
        self.queues: dict[str, QueueDeclare] = {}
        """By their actual names. The record of one that the broker named has an empty name."""
        self._bindings: dict[Key, Bind] = {}
        self._ends: dict[tuple[bool, str], dict[Key, Bind]] = {}
        """The same by each of their ends: whether that is a queue, and its name."""
        self.changes = 0
        """Goes up whenever something is declared, bound or deleted."""
        self._added: deque[tuple[int, MethodRecord, Any]] = deque(maxlen=16)
        """The last changes that undid nothing: their numbers, and the arguments of `note`."""

    @property
    def bindings(self) -> list[Bind]:
        """A copy."""
        return list(self._bindings.values())

    def note(self, method: MethodRecord, answer: Any = None) -> None:
        """A method was done. All but those that declare, bind and delete are ignored."""
        before: object = None
        match method:
            case ExchangeDeclare(passive=False):
                before = self.exchanges.get(method.exchange, method)
                self.exchanges[method.exchange] = method
            case QueueDeclare(passive=False):
                before = self.queues.get(answer.queue, method)
                self.queues[answer.queue] = method
            case QueueBind() | ExchangeBind() if method[0]:  # else the queue that was declared last
                key = _key(method)
                before = self._bindings[key] = method
                for end in _ends_of(key):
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

    def added_since(self, changes: int) -> Topology | None:
        """What came since there were so many `changes`. None if that is much, or something went."""
        added = Topology()
        for number, method, answer in list(self._added):
            if number >= changes:
                added.note(method, answer)
        return added if added.changes == self.changes - changes else None

    def _unbind(self, *keys: Key) -> None:
        for key in keys:
            self._bindings.pop(key, None)
            for end in _ends_of(key):
                some = self._ends.get(end, {})
                if some.pop(key, None) is not None and not some:
                    self._ends.pop(end, None)

    def forget_queue(self, name: str) -> None:
        """A queue was deleted, or is going to be."""
        self.changes += 1
        self.queues.pop(name, None)
        self._unbind(*self._ends.get((True, name), ()))

    def declarations_of(self, queue: str) -> list[MethodRecord]:
        """What brings a queue back. One that was not declared here can only be looked for."""
        if queue not in self.queues:
            return [QueueDeclare(queue, passive=True)]
        return [self.queues[queue], *self._ends.get((True, queue), {}).values()]

    def rename(self, old: str, new: str) -> None:
        """The broker has given a queue another name."""
        self.queues[new] = self.queues[old]
        for each in list(self._ends.get((True, old), {}).values()):
            self.note(QueueBind(new, *each[1:]))
        self.forget_queue(old)


def _key(method: Any) -> Key:
    """What a binding is found by, also when it is undone."""
    of_queue = isinstance(method, (QueueBind, QueueUnbind))
    return of_queue, method[0], method[1], method[2], repr(sorted(method.arguments.items()))


def _ends_of(key: Key) -> tuple[tuple[bool, str], ...]:
    return key[:2], (False, key[2])
