"""The dispatch table from AMQP method records to `Channel` calls and reply records.

It covers the channel methods that are not on the per-message path. Both the servers and the
in-process transports dispatch through it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ..errors import NotImplementedByBroker
from ..wire.amqp import spec
from .channel import Channel


def call(channel: Channel, method: spec.MethodRecord) -> spec.MethodRecord | None:
    """Execute a method from `METHODS` on a channel and return its reply, or None if it has none.

    An `AMQPError` propagates and leaves the channel open.
    """
    handler, reply_type = METHODS[type(method)]
    result = handler(channel, method)
    if reply_type is None or getattr(method, "nowait", False):
        return None
    if result is None:
        return reply_type()
    return reply_type(*result) if isinstance(result, tuple) else reply_type(result)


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
    spec.QueuePurge: (lambda channel, it: channel.purge_queue(it.queue), spec.QueuePurgeOk),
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
