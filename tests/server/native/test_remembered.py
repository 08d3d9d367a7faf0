"""Properties that repeat on a native connection are decoded once."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Properties
from minibroker.errors import SyntaxInvalid
from minibroker.server.native.native_connection import REMEMBERED, SHORT, NativeConnection
from minibroker.wire.native import pack_properties
from minibroker.wire.properties import PLAIN

from .native_pair import NativeClient

if TYPE_CHECKING:
    from minibroker import Broker


@pytest.fixture
def connection(broker: Broker) -> NativeConnection:
    return NativeClient(broker).server


def test_the_same_bytes_are_the_same_properties(connection: NativeConnection) -> None:
    data = pack_properties(Properties(type="x"))
    assert connection.properties(data) is connection.properties(bytes(bytearray(data)))
    assert connection.properties(b"") is PLAIN


def test_long_ones_are_not_remembered_and_many_start_anew(connection: NativeConnection) -> None:
    long = pack_properties(Properties(headers={"h": "x" * SHORT}))
    assert connection.properties(long) is not connection.properties(long)
    first = pack_properties(Properties(type="first"))
    known = connection.properties(first)
    for number in range(REMEMBERED):
        connection.properties(pack_properties(Properties(type=str(number))))
    assert connection.properties(first) is not known


def test_what_are_no_properties_is_refused(connection: NativeConnection) -> None:
    with pytest.raises(SyntaxInvalid):
        connection.properties(b"\xc1")
