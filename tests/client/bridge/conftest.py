"""Shared fixtures for bridge tests: two brokers and a link between them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

from minibroker import Broker
from minibroker.wire.amqp.spec import ConfirmSelect, QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge import BridgeLink

from ...support.invariants import check_invariants
from ...support.proxy import Proxy
from ...support.waiting import TIMEOUT

MakeLink = Callable[..., BridgeLink]


class BrokerEnd:
    """A connection to one of a link's brokers, with a confirm channel and a durable queue `q`."""

    def __init__(self, where: Any, options: dict[str, Any] | None = None) -> None:
        self.where = where
        self.connection = Connection(where, transport_options=options)
        self.raw = self.connection.channel()._usable_transport
        self.raw.call(QueueDeclare("q", durable=True))
        self.raw.call(ConfirmSelect())

    def publish(self, *bodies: bytes, key: str = "q", exchange: str = "", **values: Any) -> None:
        """Publish persistent messages and wait for their confirms."""
        for body in bodies:
            self.raw.publish(
                exchange, key, body, self.raw.properties({"delivery_mode": 2, **values})
            )
        self.raw.wait_for_answers(0, TIMEOUT)

    def count(self, queue: str = "q") -> int:
        """Return the number of ready messages."""
        return self.raw.call(QueueDeclare(queue, passive=True)).message_count

    def take(self, queue: str = "q") -> list[Any]:
        """Remove and return all ready messages."""
        taken = []
        while (fetched := self.raw.get(queue, no_ack=True)) is not None:
            taken.append(fetched.delivery.message)
        return taken

    def bodies(self, queue: str = "q") -> list[bytes]:
        """Remove all ready messages and return their bodies."""
        return [bytes(message.body) for message in self.take(queue)]


@pytest.fixture
def near() -> Iterator[BrokerEnd]:
    """Yield the link's source, an in-process broker on the real clock."""
    with Broker() as broker:
        side = BrokerEnd(broker)
        with side.connection:
            yield side
        check_invariants(broker)


@pytest.fixture
def far() -> Iterator[BrokerEnd]:
    """Yield the link's target, an in-process broker on the real clock."""
    with Broker() as broker:
        side = BrokerEnd(broker)
        with side.connection:
            yield side
        check_invariants(broker)


@pytest.fixture
def link(near: BrokerEnd, far: BrokerEnd) -> MakeLink:
    """Return a factory for links from `near` to `far` with short retry delays."""

    def make_link(**settings: Any) -> BridgeLink:
        defaults = {
            "name": "up", "source": near.where, "queue": "q", "target": far.where, "exchange": "",
            "interval_start": 0.01, "interval_step": 0.01, "interval_max": 0.05,
            "lag_interval": 0.01,
        }  # fmt: skip
        return BridgeLink(**{**defaults, **settings})

    return make_link


@pytest.fixture(params=["amqp", "minibroker"])
def scheme(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    return name


@pytest.fixture
def proxy(far: BrokerEnd) -> Iterator[Proxy]:
    """Yield a TCP proxy in front of the target broker."""
    with far.where.listen() as server:
        port = urlsplit(server.url).port
        assert port is not None
        with Proxy(port) as proxy:
            yield proxy
