"""Fixtures for drivers in isolated namespaces on the shared NATS server, and a plain
NATS client.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.common.loop_thread import LoopThread
from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.nats import NatsDriver
from minibroker_client.settings.parameters import Parameters

from ....support.servers.backends import NatsServer
from ....support.servers.shared import shared_server
from ..drivers import declare, driver_factory
from ..namespaces import address_of, url_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from minibroker_client.transport.base import Address

    OpenDriver = Callable[..., NatsDriver]


class PlainClient:
    """A plain nats-py client with a blocking interface."""

    def __init__(self, url: str) -> None:
        nats = pytest.importorskip("nats")
        self.looping = LoopThread("minibroker-nats")
        self.client: Any = self.looping.call(nats.connect(url))
        self.stream: Any = self.client.jetstream()

    def publish(self, subject: str, body: bytes, headers: dict[str, str] | None = None) -> None:
        self.looping.call(self.stream.publish(subject, body, headers=headers))

    def get(self, stream: str, sequence: int) -> Any:
        return self.looping.call(self.stream.get_msg(stream, sequence))

    def call(self, coroutine: Any) -> Any:
        return self.looping.call(coroutine)

    def close(self) -> None:
        self.looping.call(self.client.close())
        self.looping.close()


class ConfiguredServer(NatsServer):
    """A server with a configuration file."""

    def configure(self, **settings: Any) -> None:
        # The NATS configuration format is a superset of JSON.
        (self.directory / "nats.conf").write_text(json.dumps(settings), encoding="utf-8")

    def _command(self) -> list[Any]:
        return [*super()._command(), "-c", self.directory / "nats.conf"]


@pytest.fixture
def server(third_party_server: None, tmp_path: Path) -> Iterator[ConfiguredServer]:
    """Yield a dedicated server for the test to configure and start."""
    server = ConfiguredServer(tmp_path)
    if server.service:
        pytest.skip("a real service has settings of its own")
    yield server
    server.close()


def address_at(port: int, user: str = "", query: str = "", **options: Any) -> Address:
    return Parameters().with_url(f"nats://{user}127.0.0.1:{port}/?{query}").address(options)


@pytest.fixture
def address(third_party_server: None) -> Address:
    return address_of(url_of(shared_server("nats")), {"lease": 5})


@pytest.fixture
def open_driver(address: Address) -> Iterator[OpenDriver]:
    with driver_factory(address, NatsDriver) as open_driver:
        yield open_driver


@pytest.fixture
def driver(open_driver: OpenDriver) -> NatsDriver:
    """Return a driver that has declared the queue `q`."""
    driver = open_driver()
    declare(driver, "q")
    return driver


@pytest.fixture
def plain_client(third_party_server: None) -> Iterator[PlainClient]:
    plain_client = PlainClient(shared_server("nats").url)
    yield plain_client
    plain_client.close()


def message(body: bytes = b"hello", queue: str = "q", **properties: Any) -> Message:
    return Message("", queue, Properties(**properties), body)
