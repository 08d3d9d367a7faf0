"""Queue declarations that workers and senders share."""

from __future__ import annotations

from typing import Any

from ...exceptions import AccessRefused, NotFound, PreconditionFailed
from ...exchange import binding
from ...queue import Queue
from ..async_channel import Channel
from .sessions import Session

QUORUM = {"x-queue-type": "quorum"}
AT_LEAST_ONCE = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
"""The arguments with which a quorum queue cannot lose a message while dead-lettering it."""


async def declare_work_queue(session: Session, name: str, definition: Queue | None) -> None:
    """Declare a queue from its definition. Without one, accept any existing queue of that name."""
    if definition is None:
        await ensure_queue(session, name, {})
    elif not definition.no_declare:
        async with session.channel() as channel:
            await _declare_with_bindings(channel, definition)


async def ensure_queue(session: Session, name: str, arguments: dict[str, Any]) -> None:
    """Declare a durable queue, or accept an existing one that an operator has configured."""
    try:
        async with session.channel() as channel:
            await channel.declare_queue(name, durable=True, arguments=arguments)
    except (AccessRefused, PreconditionFailed) as error:
        try:
            async with session.channel() as channel:
                await channel.declare_queue(name, passive=True)
        except NotFound:
            raise error from None


async def _declare_with_bindings(channel: Channel, queue: Queue) -> None:
    await channel.declare_queue(
        queue.name, durable=queue.durable, exclusive=queue.exclusive,
        auto_delete=queue.auto_delete, arguments=queue._arguments(),
    )  # fmt: skip
    own = binding(queue.exchange, queue.routing_key, queue.binding_arguments)
    for each in (own, *queue.bindings):
        exchange = each.exchange
        if exchange is None or not exchange.name:
            continue
        if not (exchange.no_declare or exchange.name.startswith("amq.")):
            await channel.declare_exchange(
                exchange.name, exchange.type, passive=exchange.passive, durable=exchange.durable,
                auto_delete=exchange.auto_delete, arguments=exchange.arguments,
            )  # fmt: skip
        await channel.bind_queue(queue.name, exchange.name, each.routing_key, each.arguments)
