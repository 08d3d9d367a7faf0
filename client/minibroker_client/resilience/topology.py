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
        self._bindings: dict[tuple[object, ...], Bind] = {}
        self.changes = 0
        """Goes up whenever something is declared, bound or deleted."""

    @property
    def bindings(self) -> list[Bind]:
        """A copy, in the order in which they were made."""
        return list(self._bindings.values())

    def note(self, method: MethodRecord, answer: Any = None) -> None:
        """A method was done. All but those that declare, bind and delete are ignored."""
        match method:
            case ExchangeDeclare(passive=False):
                self.exchanges[method.exchange] = method
            case QueueDeclare(passive=False):
                self.queues[answer.queue] = method
            case QueueBind() | ExchangeBind():
                if method[0]:  # else the queue that was declared last
                    self._bindings[_key(method)] = method
            case QueueUnbind() | ExchangeUnbind():
                self._bindings.pop(_key(method), None)
            case ExchangeDelete():
                self._forget_exchange(method.exchange)
            case QueueDelete():
                self.forget_queue(method.queue)
            case _:
                return
        self.changes += 1

    def _forget_exchange(self, name: str) -> None:
        self.exchanges.pop(name, None)
        for key, each in list(self._bindings.items()):
            if each[1] == name or (isinstance(each, ExchangeBind) and each.destination == name):
                del self._bindings[key]

    def forget_queue(self, name: str) -> None:
        """A queue was deleted, or is going to be."""
        self.changes += 1
        self.queues.pop(name, None)
        for each in self._bindings_of(name):
            del self._bindings[_key(each)]

    def _bindings_of(self, queue: str) -> list[QueueBind]:
        return [each for each in self.bindings if isinstance(each, QueueBind) and each[0] == queue]

    def declarations_of(self, queue: str) -> list[MethodRecord]:
        """What brings a queue back. One that was not declared here can only be looked for."""
        if queue not in self.queues:
            return [QueueDeclare(queue, passive=True)]
        return [self.queues[queue], *self._bindings_of(queue)]

    def consumer_left(self, queue: str) -> None:
        """The last consumer of a queue on this connection was cancelled."""
        declared = self.queues.get(queue)
        if declared is not None and declared.auto_delete:
            self.forget_queue(queue)

    def rename(self, old: str, new: str) -> None:
        """The broker has given a queue another name."""
        self.changes += 1
        self.queues[new] = self.queues.pop(old)
        renamed = [
            each._replace(queue=new) if isinstance(each, QueueBind) and each[0] == old else each
            for each in self.bindings
        ]
        self._bindings = {_key(each): each for each in renamed}


def _key(method: Any) -> tuple[object, ...]:
    """What a binding is found by, also when it is undone."""
    of_queue = isinstance(method, (QueueBind, QueueUnbind))
    return (of_queue, *method[:3], repr(sorted(method.arguments.items())))
