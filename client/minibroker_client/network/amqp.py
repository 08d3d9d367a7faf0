"""The `amqp://` and `amqps://` transport, for RabbitMQ, MiniBroker and other AMQP 0-9-1 brokers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from ..transport.base import RABBITMQ_CAPABILITIES, Address, Capabilities
from .protocol.connection import ProtocolConnection
from .socket_connection import SocketConnection

PORT = 5672
TLS_PORT = 5671


class SocketTransport:
    """A transport that connects over a socket.

    The default port is from AMQP 0-9-1, section 4.2.1. The TLS port is RabbitMQ's.
    """

    default_port: int | None = PORT

    def __init__(
        self, protocol: type[ProtocolConnection], tls_scheme: str, capabilities: Capabilities
    ) -> None:
        """Create a transport for `protocol`. URLs with the scheme `tls_scheme` always use TLS."""
        self._protocol = protocol
        self._tls_scheme = tls_scheme
        self.capabilities = capabilities

    def connect(self, address: Address) -> SocketConnection:
        """Open a `SocketConnection` to the address.

        The transport options `login_method` (PLAIN, AMQPLAIN or EXTERNAL), `connection_name` and
        `client_properties` are sent to the broker. On `minibroker://`, `credit` is the number
        of bytes of deliveries that the broker may send ahead of the application.
        """
        return SocketConnection(address, self._protocol, *self._port_and_tls(address))

    async def connect_async[T](
        self, address: Address, connect_shell: Callable[..., Awaitable[T]], *shell_args: object
    ) -> T:
        """Connect from an event loop by calling `connect_shell`, which `aio` provides.

        `shell_args` are passed on to `connect_shell`.
        """
        return await connect_shell(
            address, *self._port_and_tls(address), self._protocol, *shell_args
        )

    def _port_and_tls(self, address: Address) -> tuple[int, bool]:
        tls = address.transport == self._tls_scheme
        return (TLS_PORT if tls or address.ssl else PORT), tls


transport = SocketTransport(ProtocolConnection, "amqps", RABBITMQ_CAPABILITIES)
