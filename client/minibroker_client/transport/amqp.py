"""`amqp://` and `amqps://`: RabbitMQ, MiniBroker, or whoever else speaks AMQP 0-9-1."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from ..protocol.amqp_client import AMQPConnection
from ..protocol.core import ProtocolConnection
from .base import OF_RABBITMQ, Address, Capabilities
from .socket_connection import SocketConnection

T = TypeVar("T")
PORT = 5672
TLS_PORT = 5671


class SocketTransport:
    """Connects over a socket. Source of the ports: AMQP 0-9-1 section 4.2.1, RabbitMQ's for TLS."""

    default_port: int | None = PORT

    def __init__(
        self, protocol: type[ProtocolConnection], tls_scheme: str, capabilities: Capabilities
    ) -> None:
        """With `tls_scheme` in the URL there is always TLS."""
        self._protocol = protocol
        self._tls_scheme = tls_scheme
        self.capabilities = capabilities

    def connect(self, address: Address) -> SocketConnection:
        """Connect, see `SocketConnection`.

        The transport options `login_method` (PLAIN, AMQPLAIN, EXTERNAL), `connection_name` and
        `client_properties` are what the broker is told. `credit`, for the native protocol, is how
        many bytes of deliveries the broker sends ahead of the application.
        """
        return SocketConnection(address, self._protocol, *self._port_and_tls(address))

    async def connect_async(
        self, address: Address, connect_shell: Callable[..., Awaitable[T]], *told: Any
    ) -> T:
        """The same for an event loop: `connect_shell` and `told` are those of `aio`."""
        return await connect_shell(address, *self._port_and_tls(address), self._protocol, *told)

    def _port_and_tls(self, address: Address) -> tuple[int, bool]:
        tls = address.transport == self._tls_scheme
        return (TLS_PORT if tls or address.ssl else PORT), tls


transport = SocketTransport(AMQPConnection, "amqps", OF_RABBITMQ)
