"""The ids by which systems drop a message that its publisher sends twice.

They remember an id for some minutes, even if the message was consumed meanwhile. One that comes
back to its queue, dead-lettered or published again by its consumer, would be lost. So only a
message that has not been in a queue is sent by its `message_id`.
"""

from __future__ import annotations

import secrets
import threading
from collections import OrderedDict
from collections.abc import Iterable

from minibroker.model.message import Message

from .driver import Leased

MOST = 100_000
"""Message ids that are remembered: those that were leased last."""
# One for all connections: a program may consume on one and publish on another.
_leased: OrderedDict[str, None] = OrderedDict()
_lock = threading.RLock()


def note_leased(leases: Iterable[Leased]) -> None:
    """Remember the ids of leased messages: publishing one of them again is no duplicate."""
    names = [name for each in leases if (name := each.message.properties.message_id)]
    with _lock:
        for name in names:
            _leased[name] = None
            _leased.move_to_end(name)
        while len(_leased) > MOST:
            _leased.popitem(last=False)


def name_of(message: Message) -> str:
    """The id to send a message by: its own, or a new one if it has been in a queue."""
    name = message.properties.message_id
    if not name or "x-death" in message.headers or name in _leased:
        return secrets.token_hex(16)
    return name
