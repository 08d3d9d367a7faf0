"""The interface of transports as it was released first, with a name for each method of AMQP.

A transport that was written for it goes on working: `ReleasedTransport` puts `call` on its
channels. Our own channels have those names as well, by `ReleasedMethods`, for a transport that
passes on to one of ours.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partialmethod
from typing import Any

from minibroker.wire.amqp import spec

from .base import Address, Delivery, Listener, answer_to
from .property_records import table_of

_BINDS = "destination source routing_key arguments"
_QUEUE_BINDS = "queue exchange routing_key arguments"
_METHODS: dict[type, tuple[str, str, str]] = {
    spec.BasicQos: ("qos", "prefetch_count global_ prefetch_size", ""),
    spec.BasicRecover: ("recover", "requeue", ""),
    spec.ConfirmSelect: ("confirm_select", "", ""),
    spec.ExchangeBind: ("bind_exchange", _BINDS, ""),
    spec.ExchangeDeclare: (
        "declare_exchange", "exchange type", "passive durable auto_delete internal arguments",
    ),
    spec.ExchangeDelete: ("delete_exchange", "exchange if_unused", ""),
    spec.ExchangeUnbind: ("unbind_exchange", _BINDS, ""),
    spec.QueueBind: ("bind_queue", _QUEUE_BINDS, ""),
    spec.QueueDeclare: (
        "declare_queue", "queue", "passive durable exclusive auto_delete arguments",
    ),
    spec.QueueDelete: ("delete_queue", "queue if_unused if_empty", ""),
    spec.QueuePurge: ("purge_queue", "queue", ""),
    spec.QueueUnbind: ("unbind_queue", _QUEUE_BINDS, ""),
    spec.TxCommit: ("tx_commit", "", ""),
    spec.TxRollback: ("tx_rollback", "", ""),
    spec.TxSelect: ("tx_select", "", ""),
}  # fmt: skip
"""What each was called, and the fields that were arguments by place and by name."""


class _Wrapper:
    """Passes on what it does not have itself."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


class ReleasedTransport(_Wrapper):
    """The transport of somebody else: its channels have `call`, if not by themselves."""

    def connect(self, address: Address) -> _Connection:
        """Connect, or raise why not."""
        return _Connection(self._inner.connect(address))


class _Connection(_Wrapper):
    def channel(self, listener: Listener) -> Any:
        """Open a channel."""
        raw = self._inner.channel(listener)
        # Of the class: one that passes on to ours by `__getattr__` has its own `declare_queue`.
        return raw if hasattr(type(raw), "call") else _Channel(raw)


class _Channel(_Wrapper):
    def call(self, method: spec.MethodRecord) -> spec.MethodRecord:
        """See `TransportChannel`."""
        name, places, names = _METHODS[type(method)]
        values = [getattr(method, field) for field in places.split()]
        named = {field: getattr(method, field) for field in names.split()}
        return answer_to(method, getattr(self._inner, name)(*values, **named))

    def cancel(self, tag: str) -> Sequence[Delivery]:
        """The same; at first it told nothing of what had come."""
        return self._inner.cancel(tag) or ()

    def give_back(self, tags: Sequence[int]) -> None:
        """The same; at first there was none."""
        if hasattr(self._inner, "give_back"):
            self._inner.give_back(tags)
            return
        for tag in tags:
            self._inner.nack(tag, False, True)


def _call_by_name(channel: Any, record: Any, places: list[str], *args: Any, **named: Any) -> Any:
    values = {**dict(zip(places, args, strict=False)), **named}
    if "name" in values:
        values[places[0]] = values.pop("name")
    if "arguments" in values:
        values["arguments"] = table_of(values["arguments"])
    if record is spec.BasicRecover:
        values.setdefault("requeue", True)
    answer = channel.call(record(**values))
    if record is spec.QueueDeclare:
        return answer
    return answer.message_count if record in {spec.QueueDelete, spec.QueuePurge} else None


class ReleasedMethods:
    """A channel with `call`, which can be called by the released names, too."""


# Not by `__getattr__`, which makes every other attribute of a channel slower (CPython 3.11).
for _record, (_name, _places, _) in _METHODS.items():
    setattr(ReleasedMethods, _name, partialmethod(_call_by_name, _record, _places.split()))
