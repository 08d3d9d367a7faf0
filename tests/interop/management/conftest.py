"""RabbitMQ and MiniBroker with their HTTP APIs, so that both get the same requests."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from ...management.api_client import ApiClient
from ...support.servers.base import AmqpServer
from ...support.servers.rabbitmq import RabbitMQServer
from ...support.servers.serve import MiniBrokerServer

if TYPE_CHECKING:
    from collections.abc import Iterator

KINDS = ("minibroker", "rabbitmq")


@dataclass
class Managed:
    """A server with its API."""

    server: AmqpServer
    url: str
    metrics: str
    """Where Prometheus asks."""

    @property
    def ask(self) -> ApiClient:
        return ApiClient(self.url)


@pytest.fixture(scope="session")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Managed]:
    plugins = "rabbitmq_management", "rabbitmq_prometheus"
    server = RabbitMQServer(tmp_path_factory.mktemp("rabbitmq"), *plugins)
    try:
        server.start()
        ports = server.api_port, server.metrics_port
        found = Managed(server, *(f"http://127.0.0.1:{port}" for port in ports))
        until(lambda: found.ask("GET", "/whoami"))
        yield found
    finally:
        server.close()


@pytest.fixture(scope="session")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Managed]:
    server = MiniBrokerServer(tmp_path_factory.mktemp("minibroker"), "--management", "0")
    try:
        server.start()
        url = server.management_url
        yield Managed(server, url, url)
    finally:
        server.close()
    assert "Traceback" not in server.log()


@pytest.fixture(params=KINDS)
def managed(request: pytest.FixtureRequest) -> Managed:
    """Either: what a test asks for must hold on both."""
    return request.getfixturevalue("ours" if request.param == "minibroker" else "real")


def until(answer, seconds: float = 30):
    """Ask until something is true: RabbitMQ's numbers come later than what they count."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with suppress(LookupError, ConnectionRefusedError):
            if found := answer():
                return found
        time.sleep(0.05)
    raise AssertionError("it did not happen")
