"""Link addresses: `/queues/Q`, `/exchanges/E` and `/exchanges/E/KEY`, with percent-encoded names.

Source: RabbitMQ documentation, "AMQP 1.0", "Addresses".
"""

from __future__ import annotations

import re
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from ...errors import NotFound
from ...model.queues import BaseQueue
from ...model.vhost import VHost
from .conditions import INVALID_FIELD, ConditionError

MANAGEMENT = "/management"
QUEUES = "/queues/"
EXCHANGES = "/exchanges/"
MAX_ADDRESS = 4096
"""Maximum length of an address. Three names of 255 bytes fit, even if fully percent-encoded."""
_SEGMENT = re.compile(r"(?:[\w!$&'()*+,\-.:;=@~]|%[0-9A-Fa-f]{2})*", re.ASCII)
"""A URI path segment (RFC 3986, 3.3)."""


class PublishTarget(NamedTuple):
    """The exchange and routing key that a message is published to."""

    exchange: str
    routing_key: str


def _unquoted(encoded: str) -> str:
    if len(encoded) > MAX_ADDRESS:
        raise ConditionError(INVALID_FIELD, f"bad address: longer than {MAX_ADDRESS} characters")
    if not _SEGMENT.fullmatch(encoded):
        raise ConditionError(INVALID_FIELD, f"bad address: {encoded!r:.300} is not percent-encoded")
    try:
        return unquote_to_bytes(encoded).decode()
    except UnicodeDecodeError:
        raise ConditionError(
            INVALID_FIELD, f"bad address: '{encoded}' does not decode to valid UTF-8"
        ) from None


def parse_queue_address(address: object) -> str:
    """Return the queue name in a `/queues/NAME` address. Raises `ConditionError`."""
    if isinstance(address, str) and address.startswith(QUEUES):
        name = address[len(QUEUES) :]
        if name and "/" not in name:
            return _unquoted(name)
    raise ConditionError(
        INVALID_FIELD,
        f"bad address {address!r:.300}: a source must be {QUEUES}NAME, percent-encoded",
    )


def find_queue(vhost: VHost, name: str) -> BaseQueue:
    """Look up a queue, even if it is exclusive to another connection. Raises `NotFound`."""
    if name not in vhost.queues:
        raise NotFound(f"no queue '{name}' in vhost '{vhost.name}'")
    return vhost.queues[name]


def parse_target_address(address: str) -> PublishTarget:
    """Return the exchange and routing key of a target address. Raises `ConditionError`."""
    if address.startswith(EXCHANGES):
        name, *keys = address[len(EXCHANGES) :].split("/", 2)
        exchange = _unquoted(name)
        if exchange not in {"", "amq.default"} and len(keys) < 2:
            return PublishTarget(exchange, _unquoted(keys[0]) if keys else "")
    elif address.startswith(QUEUES):
        return PublishTarget("", parse_queue_address(address))
    raise ConditionError(
        INVALID_FIELD,
        f"bad address {address!r:.300}: a target must be {QUEUES}NAME, {EXCHANGES}NAME or "
        f"{EXCHANGES}NAME/KEY, percent-encoded",
    )


def address_of(queue: str) -> str:
    """Return the AMQP 1.0 address of a queue."""
    return QUEUES + quote(queue, safe="")
