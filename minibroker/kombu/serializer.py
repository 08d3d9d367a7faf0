"""A Kombu serializer that encodes message bodies as AMQP field tables.

Kombu loads it through the `kombu.serializers` entry point. That imports `minibroker.kombu`, which
registers the transport even where `.pth` files are not read; see `registration`.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any

FIELD = "body"
CODEC = "minibroker.wire.amqp"


def encode(value: Any) -> bytes:
    """Encode a value as an AMQP field table.

    Strings, bytes, numbers, decimals, aware datetimes, `None`, and lists and dicts of these are
    supported. Other values raise `TypeError` or `ValueError`.
    """
    # lazy: Celery loads this module
    encoded: bytes = import_module(CODEC).encode_table({FIELD: value})
    return encoded


def decode(data: bytes) -> Any:
    """Decode a value written by `encode`; tuples become lists. Never executes the sender's code."""
    return import_module(CODEC).decode_table(bytes(data))[0][FIELD]


AMQP_TABLE = (encode, decode, "application/x-amqp-table", "binary")
"""The arguments for `kombu.serialization.register`, after the name `amqp-table`."""
