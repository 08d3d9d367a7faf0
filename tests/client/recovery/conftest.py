from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import pytest

from minibroker import Broker

from ...support.invariants import check_invariants
from ...support.proxy import Proxy
from ...support.servers.base import AmqpServer
from ...support.servers.rabbitmq import RabbitMQServer

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture(params=["amqp", "minibroker"])
def scheme(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    return name


@pytest.fixture
def real_broker() -> Iterator[Broker]:
    """Yield a broker on the real clock."""
    with Broker() as broker:
        yield broker
        check_invariants(broker)


@pytest.fixture
def proxy(real_broker: Broker) -> Iterator[Proxy]:
    """Yield a TCP proxy in front of `real_broker`."""
    with real_broker.listen() as server:
        port = urlsplit(server.url).port
        assert port is not None
        with Proxy(port) as proxy:
            yield proxy


@pytest.fixture
def dedicated_rabbitmq(tmp_path: Path) -> Iterator[AmqpServer]:
    """Yield a dedicated RabbitMQ node, which the test may stop and restart."""
    with RabbitMQServer(tmp_path) as server:
        yield server
