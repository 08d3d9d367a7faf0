"""Direct reply-to: an address that leads straight to one channel, without a queue that stores.

Source: RabbitMQ documentation, "Direct Reply-To". The default exchange looks for an address where
it finds no queue of that name.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from ..wire.properties import PSEUDO_QUEUE
from .arguments import QueueDeclaration, QueueKind, QueueSettings
from .message import Message
from .queues import BaseQueue, Entry

if TYPE_CHECKING:
    from .vhost import VHost


def is_reply_address(name: str) -> bool:
    """Whether a name is that of a direct reply-to address, dead or alive."""
    return name.startswith(PSEUDO_QUEUE)


def counts_as_routed(message: Message, vhost: VHost) -> bool:
    """Whether a message is a reply that `mandatory` does not bring back, though nobody is there."""
    is_reply = not message.exchange and message.routing_key.startswith(f"{PSEUDO_QUEUE}.")
    return is_reply and not vhost.profile.replies_leave_at_once


class ReplyQueue(BaseQueue):
    """The address of one channel, alive as long as its consumer; it stores nothing."""

    __slots__ = ()

    kind: ClassVar[QueueKind] = "classic"
    keeps: ClassVar[bool] = False

    def __init__(self, token: str, vhost: VHost) -> None:
        name = f"{PSEUDO_QUEUE}.{token}"
        super().__init__(QueueDeclaration(name, exclusive=True), QueueSettings(), vhost)
        self.ledger = None  # what is never kept is never counted

    def push(self, message: Message) -> bool:
        """Hand a reply over at once."""
        if self.waiting:
            channel = self.waiting[0].channel
            self.deal(Entry(self, message, 0))
            if self.vhost.profile.replies_leave_at_once:
                channel.last_tag -= 1  # they carry the next tag, and do not use it up
        return True
