"""Deduplication IDs, for backends that drop a message that a publisher sends twice.

These backends store an ID for several minutes, even after the message was consumed. A message that
re-enters its queue (dead-lettered, or republished by its consumer) would therefore be lost. For
that reason `message_id` is used as the deduplication ID only for a message that has not been in a
queue before.
"""

from __future__ import annotations

import secrets
import threading
from collections import OrderedDict
from collections.abc import Iterable

from minibroker.model.message import Message

from .driver import Leased

MOST = 100_000
"""Maximum number of cached message IDs. The least recently leased IDs are evicted first."""
# Shared by all connections: a program may consume on one and publish on another.
_leased: OrderedDict[str, None] = OrderedDict()
_lock = threading.RLock()


def note_leased(leases: Iterable[Leased]) -> None:
    """Cache the IDs of leased messages, so that republishing one does not count as a duplicate."""
    names = [name for each in leases if (name := each.message.properties.message_id)]
    with _lock:
        for name in names:
            _leased[name] = None
            _leased.move_to_end(name)
        while len(_leased) > MOST:
            _leased.popitem(last=False)


def name_of(message: Message) -> str:
    """Return the message's `message_id`, or a random ID if it has none or was in a queue before."""
    name = message.properties.message_id
    if not name or "x-death" in message.headers or name in _leased:
        return secrets.token_hex(16)
    return name
