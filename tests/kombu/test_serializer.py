"""The `amqp-table` serializer."""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from importlib import import_module
from typing import Any

import pytest

serialization: Any = import_module("kombu.serialization")

VALUE = {
    "text": "é",
    "bytes": b"\xff",
    "price": Decimal("9.90"),
    "when": datetime(2026, 1, 1, tzinfo=UTC),
    "all": [1, 2.5, True, None, {"deep": 1 << 40}],
}


@pytest.mark.parametrize("value", [VALUE, [1, "a"], "text", b"bytes", 7, None])
def test_serializer_is_registered_by_its_entry_point_and_round_trips(value: Any) -> None:
    kind, encoding, body = serialization.dumps(value, serializer="amqp-table")
    assert (kind, encoding) == ("application/x-amqp-table", "binary")
    assert serialization.loads(body, kind, encoding, accept=[kind]) == value


def test_unsupported_value_is_named_in_the_error() -> None:
    with pytest.raises(Exception, match="'body.a'.*of type set"):
        serialization.dumps({"a": {1}}, serializer="amqp-table")
