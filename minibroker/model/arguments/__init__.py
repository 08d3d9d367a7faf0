"""What declarations and consumers ask for, checked and parsed once.

Everything later reads the parsed settings, never a table of arguments. The errors are RabbitMQ's,
word for word where a client may look at them.
"""

from __future__ import annotations

from .checks import MAX_EXPIRY, parse_age
from .consumer import ConsumerSettings, parse_consumer
from .equivalence import check_equivalent_exchange, check_equivalent_queue
from .queue_settings import parse_name_prefix, parse_queue, restored_queue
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
    "restored_queue",
]
