"""Which message is sent again by its publisher, for systems that drop the second of one name.

They do so for some minutes, also when the first was consumed meanwhile. A message that comes back
to its queue, as it was dead-lettered or its consumer published it once more, would be lost. So only
a message that has not been in a queue is sent by its `message_id`.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Iterable

from minibroker.model.message import Message

from .driver import Leased

MOST = 100_000
"""Message ids that are remembered: those that were leased last."""
# One for all connections: a program may consume on one and publish on another.
_leased: dict[str, None] = {}
_lock = threading.RLock()


def note_leased(leases: Iterable[Leased]) -> None:
    """Messages were leased: who publishes one from now on passes it on."""
    names = [name for each in leases if (name := each.message.properties.message_id)]
    with _lock:
        for name in names:
            _leased.pop(name, None)
            _leased[name] = None
        while len(_leased) > MOST:
            del _leased[next(iter(_leased))]


def name_of(message: Message) -> str:
    """The name of a send: the same only for what a publisher sends again."""
    name = message.properties.message_id
    if not name or "x-death" in message.headers or name in _leased:
        return secrets.token_hex(16)
    return name
