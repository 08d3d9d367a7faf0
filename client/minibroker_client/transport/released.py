"""The adapter between the released interfaces and the members that the client uses today.

`ReleasedTransport` wraps a third-party transport. It supplies the internal members that only
built-in transports declare, and adds `call` to channels written for the first interface, which had
one method per AMQP method. `ReleasedMethods` adds those old methods to the built-in channels, for
transports that delegate to them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partialmethod
from typing import Any, NamedTuple, cast

from minibroker.wire.amqp import spec

from .base import (
    Address,
    Connection,
    ConnectionExtras,
    Delivery,
    EmbeddedBroker,
    Listener,
    Transport,
    TransportChannel,
    answer_to,
)
from .property_records import to_field_table
from .publishes import PublishTracker
from .renamed import CHANNEL_NAMES, Proxy, with_attribute, with_both_names, with_old_names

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
"""For each method record: the old method name, its positional fields and its keyword fields."""


class BrokerTraits(NamedTuple):
    """The facts that an in-process broker declares, for use before there is a connection."""

    is_on_disk: bool
    stands_in_for_rabbitmq: bool


def traits_of(broker: EmbeddedBroker | None) -> BrokerTraits:
    """Return a broker's traits. The released `EmbeddedBroker` may have nothing but `connect`."""
    return BrokerTraits(
        is_on_disk=getattr(broker, "directory", None) is not None,
        stands_in_for_rabbitmq=getattr(broker, "_stands_in_for_rabbitmq", False),
    )


class ReleasedTransport(Proxy[Transport]):
    """A wrapper for a third-party transport that adapts its channels to the current interface."""

    def connect(self, address: Address) -> _Connection:
        """Connect with the wrapped transport, and wrap the connection."""
        return _Connection(self._inner.connect(address))


class _ConnectionDefaults(ConnectionExtras):
    pass


class _Connection(Proxy[Connection]):
    def __init__(self, inner: Connection) -> None:
        super().__init__(inner)
        for name in vars(ConnectionExtras):
            if not name.startswith("_") and not hasattr(inner, name):
                setattr(self, name, getattr(_ConnectionDefaults(), name))

    def channel(self, listener: Listener) -> TransportChannel:
        """Open a channel, and adapt it if it implements an older interface."""
        raw = self._inner.channel(listener)
        # Check the class: a proxy may reach a built-in `call` through `__getattr__` while it
        # overrides `declare_queue`.
        has_call = hasattr(type(raw), "call")
        channel = _with_extras(with_both_names(raw))
        return channel if has_call else cast("TransportChannel", _Channel(channel))


def _with_extras(channel: TransportChannel) -> TransportChannel:
    """Set the missing `ChannelExtras` on a channel."""
    defaults = {"directory_id": "", "socket_channel": None, "publish_tracker": PublishTracker()}
    for name, default in defaults.items():
        if not hasattr(channel, name):
            channel = with_attribute(channel, name, default)
    return channel


@with_old_names(CHANNEL_NAMES)
class _Channel(Proxy[TransportChannel]):
    def call(self, method: spec.MethodRecord) -> spec.MethodRecord:
        """Execute an AMQP method by calling the channel's method of the old interface."""
        name, positional, names = _METHODS[type(method)]
        values = [getattr(method, field) for field in positional.split()]
        named = {field: getattr(method, field) for field in names.split()}
        return answer_to(method, getattr(self._inner, name)(*values, **named))

    def cancel(self, tag: str) -> Sequence[Delivery]:
        """Cancel a consumer. In the old interface, `cancel` returned no deliveries."""
        return self._inner.cancel(tag) or ()

    def requeue_unseen(self, tags: Sequence[int]) -> None:
        """Requeue deliveries, using `nack` if the channel has no method for this."""
        if hasattr(self._inner, "requeue_unseen"):
            self._inner.requeue_unseen(tags)
            return
        for tag in tags:
            self._inner.nack(tag, False, True)


def _call_by_name(
    channel: TransportChannel, record: Callable[..., spec.MethodRecord], positional: list[str],
    *args: Any, **named: Any,
) -> Any:  # fmt: skip
    values = {**dict(zip(positional, args, strict=False)), **named}
    if "name" in values:
        values[positional[0]] = values.pop("name")
    if "arguments" in values:
        values["arguments"] = to_field_table(values["arguments"])
    if record is spec.BasicRecover:
        values.setdefault("requeue", True)
    answer = channel.call(record(**values))
    if record is spec.QueueDeclare:
        return answer
    return answer.message_count if record in {spec.QueueDelete, spec.QueuePurge} else None


@with_old_names(CHANNEL_NAMES)
class ReleasedMethods:
    """A mixin that adds the old interface's methods to a channel that implements `call`."""


# Not with `__getattr__`, which slows down all other attribute access on a channel (CPython 3.11).
for _record, (_name, _places, _) in _METHODS.items():
    setattr(ReleasedMethods, _name, partialmethod(_call_by_name, _record, _places.split()))
