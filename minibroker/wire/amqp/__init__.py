"""The AMQP 0-9-1 codec: field tables, properties, methods and frames."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...common.lazy_imports import lazy_getattr

if TYPE_CHECKING:
    from .property_list import decode_properties, encode_properties, encode_properties_cached
    from .spec import decode_method, encode_method
    from .table import decode_table, encode_table

__all__ = [
    "decode_method",
    "decode_properties",
    "decode_table",
    "encode_method",
    "encode_properties",
    "encode_properties_cached",
    "encode_table",
]

__getattr__ = lazy_getattr(
    __name__,
    {
        "decode_method": "spec",
        "decode_properties": "property_list",
        "decode_table": "table",
        "encode_method": "spec",
        "encode_properties": "property_list",
        "encode_properties_cached": "property_list",
        "encode_table": "table",
    },
)
