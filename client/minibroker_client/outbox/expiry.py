"""The expiry of buffered messages. Time in the buffer counts toward a message's `expiration`."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from minibroker.common import real_time

from .spool import StoredMessage

EARLIEST_VALID_TIME = 1_577_836_800.0
"""The start of 2020. An earlier timestamp means that the device's clock had not been set."""
SENDING_TIME = 1.0
"""Seconds that storing and sending a message may take while the broker is up. A shorter TTL does
not end during that time, because a waiting consumer would receive the message without a buffer.
"""


@dataclass(slots=True)
class Clock:
    """The time sources of a buffer, in seconds. Tests can replace them."""

    time: Callable[[], float] = time.time
    monotonic: Callable[[], float] = real_time.monotonic


def has_expired(message: StoredMessage, clock: Clock, has_waited: bool, within: float = 0) -> bool:
    """Return whether a message's TTL has ended, or will end `within` some seconds.

    `has_waited` is whether the message has waited through an outage.
    """
    ttl = int(message.properties["expiration"]) / 1000
    return _age(message, clock) + within >= (ttl if has_waited else max(ttl, SENDING_TIME))


def with_remaining_ttl(message: StoredMessage, clock: Clock) -> dict[str, Any]:
    """Return a message's properties with its `expiration` reduced, at most to 0."""
    remaining = int(message.properties["expiration"]) - round(_age(message, clock) * 1000)
    return {**message.properties, "expiration": str(max(remaining, 0))}


def _age(message: StoredMessage, clock: Clock) -> float:
    """Return the seconds since a message was published, or 0 if the clock was or is wrong."""
    if message.published_monotonic is not None:
        return max(0.0, clock.monotonic() - message.published_monotonic)
    if message.published_at <= EARLIEST_VALID_TIME:
        return 0.0
    return max(0.0, clock.time() - message.published_at)
