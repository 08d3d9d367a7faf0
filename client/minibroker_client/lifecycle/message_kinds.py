"""Groups messages by the features for which a broker may reject one and close its channel."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from minibroker.wire.properties import PSEUDO_QUEUE

type Kind = tuple[object, ...]
MAX_KINDS = 1024
"""The number of kinds that a channel stores."""
MAX_TTL_DIGITS = 11
"""Every expiration of this length is below RabbitMQ's limit of ten years."""


def kind_of(exchange: str, body: bytes, get_property: Callable[[str], Any]) -> Kind:
    """Return a value that two messages share if the broker accepts both of them or neither."""
    headers, ttl = get_property("headers") or {}, str(get_property("expiration") or 0)
    return (
        exchange,
        max(len(body) - 1, 0) >> 20,
        get_property("user_id"),
        get_property("reply_to") == PSEUDO_QUEUE,
        get_property("delivery_mode") in {None, 1, 2},
        ttl.isdigit() and len(ttl) <= MAX_TTL_DIGITS,
        type(headers.get("CC")),
        type(headers.get("BCC")),
    )
