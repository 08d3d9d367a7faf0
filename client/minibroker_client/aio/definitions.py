"""Declares the `Queue` and `Exchange` objects of the blocking client on an asyncio channel."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..exchange import Exchange as ExchangeDefinition
from ..queue import Queue as QueueDefinition
from ..transport.declaration_scope import async_declaring
from .async_producer import Exchange
from .async_queue import Queue

if TYPE_CHECKING:
    from .async_channel import Channel


async def declare_queue(channel: Channel, definition: QueueDefinition, has_options: bool) -> Queue:
    """Declare a queue with its exchanges and bindings."""
    _reject_options(definition, has_options)
    if definition.no_declare:
        queue = await channel.get_queue(definition.name)
    else:
        for exchange in definition._exchange_declarations():
            await channel._call(exchange)
        queue = Queue(channel, await channel._call(definition._declaration()))
        async with async_declaring():
            for binding in definition._binding_methods(queue.name):
                await channel._call(binding)
        if definition.on_declared is not None:
            definition.on_declared(*queue.declared)
    queue._consumer_arguments = definition.consumer_arguments
    return queue


async def declare_exchange(
    channel: Channel, definition: ExchangeDefinition, has_options: bool
) -> Exchange:
    """Declare an exchange."""
    _reject_options(definition, has_options)
    if definition._needs_declaring:
        await channel._call(definition._declaration())
    return Exchange(channel, definition.name)


def _reject_options(definition: object, has_options: bool) -> None:
    if has_options:
        raise TypeError(f"to declare {definition!r} with options, pass them to its constructor")
