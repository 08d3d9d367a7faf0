"""AMQP 0-9-1 as bytes: tables, properties, methods and frames."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...common.lazily import asked_for

if TYPE_CHECKING:
    from .properties import decode_properties, encode_properties, encoded_once
    from .spec import decode_method, encode_method
    from .table import decode_table, encode_table

__all__ = [
    "decode_method",
    "decode_properties",
    "decode_table",
    "encode_method",
    "encode_properties",
    "encode_table",
    "encoded_once",
]

__getattr__ = asked_for(
    __name__,
    {
        "decode_method": "spec",
        "decode_properties": "properties",
        "decode_table": "table",
        "encode_method": "spec",
        "encode_properties": "properties",
        "encoded_once": "properties",
        "encode_table": "table",
    },
)
