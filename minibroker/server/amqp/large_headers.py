"""Shortens message headers that do not fit into one of a consumer's frames.

Properties cannot be split across frames, but another protocol, a larger `frame_max` or
dead-lettering can produce any size. RabbitMQ sends the oversized frame. A client that enforces its
limit then closes the connection, and receives the same message again after each reconnect.

Many AMQP 0-9-1 clients accept the frame, so the first delivery is sent intact, as on RabbitMQ. Only
redeliveries and stream deliveries are shortened. A client with the extensions enforces its
limit, so its first deliveries are shortened too.
"""

from __future__ import annotations

from collections.abc import Callable

from ...wire.properties import Properties

OMITTED_HEADERS = "x-omitted-headers"
"""The header that gives the number of headers that were left out of a delivery."""
Encode = Callable[[Properties], bytes]
Shorten = Callable[[Properties, Encode, int], bytes]
"""Encodes properties in at most the given number of bytes."""


def without_largest_headers(
    properties: Properties, encode: Encode, limit: int
) -> tuple[Properties, list[str]]:
    """Return a copy that `encode` fits into `limit` bytes, and the names of the omitted headers.

    The other properties always fit: together they are smaller than the minimum frame size.
    """
    headers = properties.headers or {}
    sizes = {name: len(encode(Properties(headers={name: each}))) for name, each in headers.items()}
    room = limit - len(encode(properties.with_headers({OMITTED_HEADERS: len(headers)})))
    omitted: dict[str, None] = {}
    for name in sorted(sizes, key=sizes.__getitem__):
        room -= sizes[name]
        if room < 0:
            omitted[name] = None
    kept = {name: value for name, value in headers.items() if name not in omitted}
    return properties.with_headers({**kept, OMITTED_HEADERS: len(omitted)}), list(omitted)
