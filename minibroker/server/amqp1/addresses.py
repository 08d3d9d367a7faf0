"""Where links lead: `/queues/Q`, `/exchanges/E`, `/exchanges/E/KEY`, with names percent-encoded.

Source: RabbitMQ documentation, "AMQP 1.0", "Addresses".
"""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from .conditions import INVALID_FIELD, Refusal

MANAGEMENT = "/management"
QUEUES = "/queues/"
EXCHANGES = "/exchanges/"


class Place(NamedTuple):
    """Where messages are published."""

    exchange: str
    routing_key: str


def _unquoted(encoded: str) -> str:
    try:
        return unquote_to_bytes(encoded).decode()
    except UnicodeDecodeError:
        raise Refusal(INVALID_FIELD, f"'{encoded}' is no name in UTF-8") from None


def queue_in(address: object) -> str:
    """The queue that an address means. Raises Refusal."""
    if isinstance(address, str) and address.startswith(QUEUES):
        name = address[len(QUEUES) :]
        if name and "/" not in name:
            return _unquoted(name)
    raise Refusal(
        INVALID_FIELD, f"bad address {address!r:.300}: a source is {QUEUES}NAME, percent-encoded"
    )


def place_in(address: str) -> Place:
    """Where an address leads that messages are sent to. Raises Refusal."""
    if address.startswith(EXCHANGES):
        name, *keys = address[len(EXCHANGES) :].split("/")
        exchange = _unquoted(name)
        if exchange not in {"", "amq.default"} and len(keys) < 2:
            return Place(exchange, _unquoted(keys[0]) if keys else "")
    elif address.startswith(QUEUES):
        return Place("", queue_in(address))
    raise Refusal(
        INVALID_FIELD,
        f"bad address {address!r:.300}: a target is {QUEUES}NAME, {EXCHANGES}NAME or "
        f"{EXCHANGES}NAME/KEY, percent-encoded",
    )


def address_of(queue: str) -> str:
    """The address of a queue."""
    return QUEUES + quote(queue, safe="")
