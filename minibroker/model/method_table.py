"""The dispatch table from AMQP method records to `Channel` calls and reply records.

It covers the channel methods that are not on the per-message path. Both the servers and the
in-process transports dispatch through it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ..common.lazy_imports import LazyModule
from ..errors import InternalError, NotImplementedByBroker
from ..wire.amqp import spec
from .channel import Channel

if TYPE_CHECKING:
    from .links import source as link_source
    from .links import status as link_status
else:
    link_source = LazyModule("minibroker.model.links.source")
    link_status = LazyModule("minibroker.model.links.status")


class NotWritten(InternalError):
    """A method has taken effect, but its change is not in the data directory yet."""

    reply: spec.MethodRecord | None = None
    """The method's reply, for a caller that can wait until the write has been repeated."""


def call(channel: Channel, method: spec.MethodRecord) -> spec.MethodRecord | None:
    """Execute a method from `METHODS` on a channel and return its reply, or None if it has none.

    A durable change is written to the operating system first, so that it survives a kill. An
    `AMQPError` propagates and leaves the channel open.
    """
    handler, reply_type = METHODS[type(method)]
    journal = channel.journal
    before = 0 if journal is None else journal.declarations
    result = handler(channel, method)
    reply = None
    if reply_type is not None and not getattr(method, "nowait", False):
        if result is None:
            reply = reply_type()
        else:
            reply = reply_type(*result) if isinstance(result, tuple) else reply_type(result)
    if journal is not None and (count := journal.declarations) != journal.written_declarations:
        if (failure := journal.committer.write_out()) is None:
            journal.written_declarations = count
        elif count != before:  # otherwise consumers could not start while the disk fails
            error = NotWritten(f"{failure}. The operation may still take effect later")
            error.reply = reply
            raise error
    return reply


def _purge(channel: Channel, method: spec.QueuePurge) -> int:
    count = channel.purge_queue(method.queue)
    if count and channel.journal is not None:
        with channel.lock:
            channel.journal.declarations += 1
    return count


def _report_link(channel: Channel, method: spec.BridgeStatus) -> None:
    link_status.report(channel, method)


def _flow(_: Channel, method: spec.ChannelFlow) -> bool:
    if not method.active:
        raise NotImplementedByBroker("active=false")
    return True


METHODS: dict[
    type, tuple[Callable[[Channel, Any], Any], Callable[..., spec.MethodRecord] | None]
] = {
    # A no-op: permissions are checked per operation (semantics.md 23).
    spec.AccessRequest: (lambda _, __: None, spec.AccessRequestOk),
    spec.BasicQos: (
        lambda channel, it: channel.qos(it.prefetch_count, it.global_, it.prefetch_size),
        spec.BasicQosOk,
    ),
    spec.BasicRecover: (lambda channel, it: channel.recover(it.requeue), spec.BasicRecoverOk),
    spec.BasicRecoverAsync: (lambda channel, it: channel.recover(it.requeue), None),
    spec.BridgeLimits: (
        lambda channel, it: link_source.change_limits(channel, it.queue, it.arguments),
        spec.BridgeLimitsOk,
    ),
    spec.BridgeNotes: (
        lambda channel, it: link_source.exchange_notes(channel, it.queue, it.notes),
        spec.BridgeNotesOk,
    ),
    spec.BridgeStatus: (_report_link, None),
    spec.ChannelFlow: (_flow, spec.ChannelFlowOk),
    spec.ConfirmSelect: (lambda channel, _: channel.confirm_select(), spec.ConfirmSelectOk),
    spec.ExchangeBind: (
        lambda channel, it: channel.bind_exchange(
            it.destination, it.source, it.routing_key, it.arguments
        ),
        spec.ExchangeBindOk,
    ),
    spec.ExchangeDeclare: (
        lambda channel, it: channel.declare_exchange(
            it.exchange, it.type, passive=it.passive, durable=it.durable,
            auto_delete=it.auto_delete, internal=it.internal, arguments=it.arguments,
        ),
        spec.ExchangeDeclareOk,
    ),
    spec.ExchangeDelete: (
        lambda channel, it: channel.delete_exchange(it.exchange, it.if_unused),
        spec.ExchangeDeleteOk,
    ),
    spec.ExchangeUnbind: (
        lambda channel, it: channel.unbind_exchange(
            it.destination, it.source, it.routing_key, it.arguments
        ),
        spec.ExchangeUnbindOk,
    ),
    spec.JobsQos: (
        lambda channel, it: channel.connection._set_prefetch(it.prefetch_count), spec.JobsQosOk,
    ),
    spec.QueueBind: (
        lambda channel, it: channel.bind_queue(
            it.queue, it.exchange, it.routing_key, it.arguments
        ),
        spec.QueueBindOk,
    ),
    spec.QueueDeclare: (
        lambda channel, it: channel.declare_queue(
            it.queue, passive=it.passive, durable=it.durable, exclusive=it.exclusive,
            auto_delete=it.auto_delete, arguments=it.arguments,
        ),
        spec.QueueDeclareOk,
    ),
    spec.QueueDelete: (
        lambda channel, it: channel.delete_queue(it.queue, it.if_unused, it.if_empty),
        spec.QueueDeleteOk,
    ),
    spec.QueuePurge: (_purge, spec.QueuePurgeOk),
    spec.QueueUnbind: (
        lambda channel, it: channel.unbind_queue(
            it.queue, it.exchange, it.routing_key, it.arguments
        ),
        spec.QueueUnbindOk,
    ),
    spec.TxCommit: (lambda channel, _: channel.tx_commit(), spec.TxCommitOk),
    spec.TxRollback: (lambda channel, _: channel.tx_rollback(), spec.TxRollbackOk),
    spec.TxSelect: (lambda channel, _: channel.tx_select(), spec.TxSelectOk),
}  # fmt: skip
"""The handler and the reply type for each method record type."""
