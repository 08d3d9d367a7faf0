from __future__ import annotations

import secrets
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.model.message import Message
from minibroker.wire.properties import Properties
from minibroker_client.backends.servicebus import ServiceBusDriver
from minibroker_client.remote.driver import Outgoing
from minibroker_client.transport.base import Address

from ....support.servers.backends import ServiceBusServer
from .admin import management_client

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

LOCK = 2
"""The lock duration, in seconds."""


def message(body: bytes = b"body", headers: Any = None, **values: Any) -> Message:
    return Message("", "q", Properties(headers=headers, **values), body)


class Sandbox:
    """A queue name prefix on a server that no other test uses, with its open clients."""

    def __init__(self, server: ServiceBusServer) -> None:
        self.server = server
        self.prefix = f"t{secrets.token_hex(6)}"
        self.clients: list[Any] = []

    def address(self, key: str = "test", **options: Any) -> Address:
        query = "UseDevelopmentEmulator=true"
        options = {"prefix": self.prefix, "lease": LOCK, **options}
        host, port = self.server.host, self.server.port
        return Address("azureservicebus", host, port, key, "test", query=query, options=options)

    def driver(self, **options: Any) -> ServiceBusDriver:
        self.clients.append(ServiceBusDriver(self.address(**options)))
        driver: ServiceBusDriver = self.clients[-1]
        return driver

    def managing_driver(self, **options: Any) -> ServiceBusDriver:
        """Return a driver that uses the management API, as it does with the real service."""
        driver = self.driver(**options)
        driver.namespace.admin = self.management()
        driver._update_features()
        return driver

    def management(self) -> Any:
        """Return the library's management client."""
        self.clients.append(management_client(self.address()))
        return self.clients[-1]

    def name(self, queue: str) -> str:
        """Return a queue's name in Service Bus."""
        return f"{self.prefix}-{queue}"

    def sdk(self) -> Any:
        """Return a plain Azure SDK client."""
        bus = pytest.importorskip("azure.servicebus")
        self.clients.append(bus.ServiceBusClient.from_connection_string(self.server.url))
        return self.clients[-1]

    def sdk_receiver(self, queue: str = "q", **options: Any) -> Any:
        """Return an Azure SDK receiver for a queue."""
        return self.sdk().get_queue_receiver(self.name(queue), **options)

    def send(self, *messages: Any, queue: str = "q") -> None:
        """Send messages with the Azure SDK."""
        with self.sdk().get_queue_sender(self.name(queue)) as sender:
            sender.send_messages(list(messages))

    def close(self) -> None:
        for client in self.clients:
            client.close()


@pytest.fixture(scope="session")
def emulator(
    third_party_server: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ServiceBusServer]:
    pytest.importorskip("azure.servicebus")
    with ServiceBusServer(tmp_path_factory.mktemp("servicebus"), lock=LOCK) as server:
        yield server


@pytest.fixture
def sandbox(emulator: ServiceBusServer) -> Iterator[Sandbox]:
    sandbox = Sandbox(emulator)
    yield sandbox
    sandbox.close()


@pytest.fixture
def driver(sandbox: Sandbox) -> ServiceBusDriver:
    return sandbox.driver()


@pytest.fixture
def dedicated_sandbox(third_party_server: None, tmp_path: Path) -> Iterator[Callable[..., Sandbox]]:
    """Yield a function that creates a sandbox on a dedicated server, which the test may kill."""
    pytest.importorskip("azure.servicebus")

    def close(sandbox: Sandbox) -> None:
        if sandbox.server.running is not None:
            sandbox.server.resume()
        sandbox.close()

    def create(**options: Any) -> Sandbox:
        sandbox = Sandbox(stack.enter_context(ServiceBusServer(tmp_path, **options)))
        stack.callback(close, sandbox)
        return sandbox

    with ExitStack() as stack:
        yield create


def put(driver: ServiceBusDriver, *bodies: bytes, queue: str = "q", **values: Any) -> None:
    answer = driver.put([Outgoing(queue, message(body), **values) for body in bodies])
    assert not answer.refused


def bodies_of(leases: Any) -> list[bytes]:
    return [each.message.body for each in leases]


def raiser(error: Exception) -> Callable[..., Any]:
    def fail(*_: Any, **__: Any) -> None:
        raise error

    return fail
