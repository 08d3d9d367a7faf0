"""Queue declarations that workers and senders share."""

from __future__ import annotations

import re
from typing import Any

from ..aio.async_channel import Channel
from ..exceptions import AccessRefused, NotFound, NotSupported, PreconditionFailed
from ..exchange import binding
from ..queue import Queue
from .sessions import Session

QUORUM = {"x-queue-type": "quorum"}
AT_LEAST_ONCE = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
"""The arguments with which a quorum queue cannot lose a message while dead-lettering it."""
QUEUE_TYPE, DELIVERY_LIMIT = "x-queue-type", "x-delivery-limit"
NO_DELIVERY_LIMIT = {DELIVERY_LIMIT: 2**31 - 1}
"""The documented value for "unlimited" is -1, but RabbitMQ 3 then drops each requeued message."""
DELAY_QUEUE = QUORUM | AT_LEAST_ONCE | NO_DELIVERY_LIMIT
"""The arguments of a delay queue that loses nothing, and that an operator can inspect."""
MAX_ARGUMENTS = 25
MISMATCH = re.compile(
    r"inequivalent arg '(?P<name>[^']+)'.* but current is "
    r"(?:none|(?:the value )?'(?P<value>.*?)'(?: of type '(?P<type>\w+)')?)(?: \(.*)?$"
)


async def declare_work_queue(session: Session, name: str, definition: Queue | None) -> None:
    """Declare a queue from its definition. Without one, accept any existing queue of that name."""
    if definition is None:
        await ensure_queue(session, name, {})
    elif not definition.no_declare:
        try:
            async with session.channel() as channel:
                await _declare_with_bindings(channel, definition, {})
        except PreconditionFailed as error:
            if f"'{NO_DELIVERY_LIMIT[DELIVERY_LIMIT]}'" not in str(error):
                error.add_note(
                    "Pass the same Queue to the handler and to `send`, or only the queue's name to "
                    "use the existing queue as it is."
                )
                raise
            async with session.channel() as channel:  # it is another handler's dead-letter queue
                await _declare_with_bindings(channel, definition, NO_DELIVERY_LIMIT)


async def ensure_queue(session: Session, name: str, arguments: dict[str, Any]) -> bool:
    """Declare a durable queue, or accept an existing one that an operator has configured.

    Returns whether the queue is known to have these arguments.
    """
    try:
        async with session.channel() as channel:
            await channel.declare_queue(name, durable=True, arguments=arguments)
    except (AccessRefused, PreconditionFailed) as error:
        try:
            async with session.channel() as channel:
                await channel.declare_queue(name, passive=True)
        except NotFound:
            raise error from None
        return False
    return True


async def read_settings(
    session: Session, name: str, guess: dict[str, Any]
) -> dict[str, Any] | None:
    """Return the arguments of an existing queue, or `None` if the broker does not reveal them.

    AMQP has no method for this, but a declaration that differs is rejected with the current value
    of one argument. The result has `durable` and `auto_delete` if they are not the usual ones.
    """
    settings = dict(guess)
    for _ in range(MAX_ARGUMENTS):
        arguments = dict(settings)
        durable, auto_delete = arguments.pop("durable", True), arguments.pop("auto_delete", False)
        try:
            async with session.channel() as channel:
                await channel.declare_queue(
                    name, durable=durable, auto_delete=auto_delete, arguments=arguments
                )
            return settings
        except (AccessRefused, NotSupported, PreconditionFailed) as error:
            found = MISMATCH.search(str(error))
        if found is None:
            break
        if found["value"] is None:
            settings.pop(found["name"], None)
        else:
            settings[found["name"]] = _parse(found["value"], found["type"])
    return None


def _parse(text: str, field_type: str | None) -> object:
    if field_type == "longstr":
        return text
    if re.fullmatch(r"-?[0-9]+", text):
        return int(text)
    return {"true": True, "false": False}.get(text, text)


async def _declare_with_bindings(channel: Channel, queue: Queue, defaults: dict[str, Any]) -> None:
    await channel.declare_queue(
        queue.name, durable=queue.durable, exclusive=queue.exclusive,
        auto_delete=queue.auto_delete, arguments=defaults | (queue._arguments() or {}),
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
