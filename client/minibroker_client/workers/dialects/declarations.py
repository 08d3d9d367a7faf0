"""Queue declarations that workers and senders share."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...exceptions import PreconditionFailed
from ...lifecycle.declarations import DELIVERY_LIMIT, NO_DELIVERY_LIMIT, QUORUM, ensure_queue
from ...lifecycle.reply_texts import current_setting

if TYPE_CHECKING:
    from ...queue import Queue
    from .channels import Channels

AT_LEAST_ONCE = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
"""The arguments with which a quorum queue cannot lose a message while dead-lettering it."""
DELAY_QUEUE = QUORUM | AT_LEAST_ONCE | NO_DELIVERY_LIMIT
"""The arguments of a delay queue that loses nothing, and that an operator can inspect."""


async def declare_work_queue(pool: Channels, name: str, definition: Queue | None) -> None:
    """Declare a queue from its definition. Without one, accept any existing queue of that name."""
    if definition is None:
        await ensure_queue(pool, name, {})
        return
    if definition.no_declare:
        return
    method = definition._declaration()
    try:
        await pool.call(method)
    except PreconditionFailed as error:
        if current_setting(error) != (DELIVERY_LIMIT, NO_DELIVERY_LIMIT[DELIVERY_LIMIT]):
            error.add_note(
                "Pass the same Queue to the handler and to `send`, or only the queue's name to "
                "use the existing queue as it is."
            )
            raise
        # It is another handler's dead-letter queue.
        await pool.call(method._replace(arguments={**NO_DELIVERY_LIMIT, **method.arguments}))
    for exchange in definition._exchange_declarations():
        await pool.call(exchange)
    if bindings := definition._binding_methods(definition.name):
        await pool.bind(*bindings)
