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

from ...remote.driver import Leased

MAX_CACHED_IDS = 100_000
"""Maximum number of cached message IDs. The least recently leased IDs are evicted first."""
# Shared by all connections: a program may consume on one and publish on another.
_leased_ids: OrderedDict[str, None] = OrderedDict()
_lock = threading.RLock()


def record_leased_ids(leases: Iterable[Leased]) -> None:
    """Cache the IDs of leased messages, so that republishing one does not count as a duplicate."""
    message_ids = [
        message_id for each in leases if (message_id := each.message.properties.message_id)
    ]
    with _lock:
        for message_id in message_ids:
            _leased_ids[message_id] = None
            _leased_ids.move_to_end(message_id)
        while len(_leased_ids) > MAX_CACHED_IDS:
            _leased_ids.popitem(last=False)


def deduplication_id(message: Message) -> str:
    """Return the message's `message_id`, or a random ID if it has none or was in a queue before."""
    message_id = message.properties.message_id
    if not message_id or "x-death" in message.headers or message_id in _leased_ids:
        return secrets.token_hex(16)
    return message_id
