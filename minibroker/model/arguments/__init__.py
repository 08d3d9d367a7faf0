"""Validation and parsing of queue, exchange and consumer arguments.

Arguments are parsed once. The rest of the model reads the resulting settings, never the argument
table. Error texts that a client may inspect match RabbitMQ's exactly.
"""

from __future__ import annotations

from .checks import MAX_EXPIRY, parse_age
from .consumer import ConsumerSettings, parse_consumer
from .equivalence import check_equivalent_exchange, check_equivalent_queue
from .queue_settings import parse_name_prefix, parse_queue, settings_from_declaration
from .settings import KINDS, QueueDeclaration, QueueKind, QueueSettings

__all__ = [
    "KINDS",
    "MAX_EXPIRY",
    "ConsumerSettings",
    "QueueDeclaration",
    "QueueKind",
    "QueueSettings",
    "check_equivalent_exchange",
    "check_equivalent_queue",
    "parse_age",
    "parse_consumer",
    "parse_name_prefix",
    "parse_queue",
    "settings_from_declaration",
]
