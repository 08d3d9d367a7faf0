"""Large bodies are read directly into their final buffer, on both ends of a socket."""

from __future__ import annotations

import pytest

from minibroker import Broker
from minibroker.server import HostedServer
from minibroker.server.hosting import Address
from minibroker_client import Connection


@pytest.mark.parametrize("scheme", ["amqp", "minibroker"])
@pytest.mark.parametrize("size", [65_535, 65_536, 300_000, 3 << 20])
def test_a_large_body_arrives_unchanged(scheme: str, size: int) -> None:
    body = (bytes(range(251)) * (size // 251 + 1))[:size]
    with Broker() as broker, HostedServer(broker, Address("127.0.0.1", 0, None, None)) as server:
        url = server.url.replace("amqp", scheme, 1)
        with Connection(url) as connection, connection.SimpleQueue("large") as queue:
            for each in (b"small", body, body[::-1], b"small"):
                queue.put(each)
            got = [queue.get(timeout=100) for _ in range(4)]
            assert [each.body for each in got] == [b"small", body, body[::-1], b"small"]
            for each in got:
                each.ack()
