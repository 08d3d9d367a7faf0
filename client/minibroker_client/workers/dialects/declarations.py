"""Queue declarations that workers and senders share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from minibroker.wire.amqp.spec import QueueBind

from ...exceptions import AccessRefused, NotFound, PreconditionFailed
from ...exchange import binding
from ...transport.property_records import to_field_table
from .reply_texts import current_setting

if TYPE_CHECKING:
    from ...queue import Queue
    from ...transport.base import Declared
    from .channels import Channels

QUORUM = {"x-queue-type": "quorum"}
AT_LEAST_ONCE = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
"""The arguments with which a quorum queue cannot lose a message while dead-lettering it."""
QUEUE_TYPE, DELIVERY_LIMIT = "x-queue-type", "x-delivery-limit"
NO_DELIVERY_LIMIT = {DELIVERY_LIMIT: 2**31 - 1}
"""The documented value for "unlimited" is -1, but RabbitMQ 3 then drops each requeued message."""
DELAY_QUEUE = QUORUM | AT_LEAST_ONCE | NO_DELIVERY_LIMIT
"""The arguments of a delay queue that loses nothing, and that an operator can inspect."""


async def declare_work_queue(pool: Channels, name: str, definition: Queue | None) -> None:
    """Declare a queue from its definition. Without one, accept any existing queue of that name."""
    if definition is None:
        await ensure_queue(pool, name, {})
        return
    if definition.no_declare:
        return
    try:
        await _declare_with_bindings(pool, definition, {})
    except PreconditionFailed as error:
        if current_setting(error) != (DELIVERY_LIMIT, NO_DELIVERY_LIMIT[DELIVERY_LIMIT]):
            error.add_note(
                "Pass the same Queue to the handler and to `send`, or only the queue's name to "
                "use the existing queue as it is."
            )
            raise
        # It is another handler's dead-letter queue.
        await _declare_with_bindings(pool, definition, NO_DELIVERY_LIMIT)


async def ensure_queue(pool: Channels, name: str, arguments: dict[str, Any]) -> Declared | None:
    """Declare a durable queue, or accept an existing one that an operator has configured.

    Returns the broker's reply, or `None` if the queue is not known to have these arguments.
    """
    try:
        return await pool.declare(name, durable=True, arguments=arguments)
    except (AccessRefused, PreconditionFailed) as error:
        try:
            await pool.declare(name, passive=True)
        except NotFound:
            raise error from error.__cause__
        return None


async def _declare_with_bindings(pool: Channels, queue: Queue, defaults: dict[str, Any]) -> None:
    await pool.declare(
        queue.name, durable=queue.durable, exclusive=queue.exclusive,
        auto_delete=queue.auto_delete, arguments=defaults | (queue._arguments() or {}),
    )  # fmt: skip
    own = binding(queue.exchange, queue.routing_key, queue.binding_arguments)
    bindings = []
    for each in (own, *queue.bindings):
        exchange = each.exchange
        if exchange is None or not exchange.name:
            continue
        if not (exchange.no_declare or exchange.name.startswith("amq.")):
            await pool.declare_exchange(
                exchange.name, exchange.type, exchange.arguments, passive=exchange.passive,
                durable=exchange.durable, auto_delete=exchange.auto_delete,
            )  # fmt: skip
        table = to_field_table(each.arguments)
        bindings.append(QueueBind(queue.name, exchange.name, each.routing_key, arguments=table))
    if bindings:
        await pool.bind(*bindings)
