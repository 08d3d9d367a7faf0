"""What was declared on a connection, to be declared again on a new one.

The methods are kept as they were called. What is deleted is forgotten with its bindings. So is an
auto-delete queue when its last consumer here is cancelled, because the broker deletes it then.
"""

from __future__ import annotations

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


class Topology:
    """Exchanges, queues and bindings, in the order in which they came. One thread at a time."""

    def __init__(self) -> None:
        self.exchanges: dict[str, ExchangeDeclare] = {}
        self.queues: dict[str, QueueDeclare] = {}
        """By their actual names. The record of one that the broker named has an empty name."""
        self._bindings: dict[tuple[bool, str], dict[tuple[object, ...], Bind]] = {}
        """By `_destination`, and there by `_key`."""
        self.changes = 0
        """Goes up whenever something is declared, bound or deleted."""

    @property
    def bindings(self) -> list[Bind]:
        """A copy, with those of one destination together."""
        return [each for some in list(self._bindings.values()) for each in list(some.values())]

    def note(self, method: MethodRecord, answer: Any = None) -> None:
        """A method was done. All but those that declare, bind and delete are ignored."""
        match method:
            case ExchangeDeclare(passive=False):
                self.exchanges[method.exchange] = method
            case QueueDeclare(passive=False):
                self.queues[answer.queue] = method
            case QueueBind() | ExchangeBind():
                if method[0]:  # else the queue that was declared last
                    self._bindings.setdefault(_destination(method), {})[_key(method)] = method
            case QueueUnbind() | ExchangeUnbind():
                self._unbind(method)
            case ExchangeDelete():
                self._forget_exchange(method.exchange)
            case QueueDelete():
                self.forget_queue(method.queue)
            case _:
                return
        self.changes += 1

    def _unbind(self, method: MethodRecord) -> None:
        some = self._bindings.get(_destination(method), {})
        if some.pop(_key(method), None) is not None and not some:
            self._bindings.pop(_destination(method), None)

    def _forget_exchange(self, name: str) -> None:
        self.exchanges.pop(name, None)
        self._bindings.pop((False, name), None)
        for each in self.bindings:
            if each[1] == name:
                self._unbind(each)

    def forget_queue(self, name: str) -> None:
        """A queue was deleted, or is going to be."""
        self.changes += 1
        self.queues.pop(name, None)
        self._bindings.pop((True, name), None)

    def declarations_of(self, queue: str) -> list[MethodRecord]:
        """What brings a queue back. One that was not declared here can only be looked for."""
        if queue not in self.queues:
            return [QueueDeclare(queue, passive=True)]
        return [self.queues[queue], *self._bindings.get((True, queue), {}).values()]

    def rename(self, old: str, new: str) -> None:
        """The broker has given a queue another name."""
        self.changes += 1
        self.queues[new] = self.queues.pop(old)
        for each in self._bindings.pop((True, old), {}).values():
            self.note(QueueBind(new, *each[1:]))


def _destination(method: Any) -> tuple[bool, str]:
    """Whether a binding leads to a queue, and the name of what it leads to."""
    return isinstance(method, (QueueBind, QueueUnbind)), method[0]


def _key(method: Any) -> tuple[object, ...]:
    """What a binding is found by among those of its destination, also when it is undone."""
    return (*method[1:3], repr(sorted(method.arguments.items())))
