"""A transport as Kombu's users know it: `connection.transport`, `get_transport_cls`.

It says what a kind of connection is and can do, and passes calls on to the connection.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import Any, ClassVar, NoReturn, Self

from minibroker.version import __version__

from ..exceptions import (
    ChannelException,
    ConnectionException,
    LeaseLost,
    MessageNacked,
    RecoverableChannelError,
    RecoverableConnectionError,
)
from ..settings.options import family_of
from .base import Capabilities

__all__ = ["Implements", "KombuTransport", "class_of"]

MANAGEMENT_PORT = 15672


class Implements(dict[str, Any]):
    """What a transport can do, by name: also as attributes."""

    def __getattr__(self, name: str) -> Any:
        try:
            return self[name]
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name: str, value: Any) -> None:
        self[name] = value

    def extend(self, **more: Any) -> Self:
        """A copy with more in it."""
        return type(self)(self, **more)


class KombuTransport:
    """One kind of connection; `class_of` makes a class for each."""

    connection_errors: ClassVar[tuple[type[Exception], ...]] = (ConnectionException, OSError)
    """What means that the connection is closed or lost."""
    channel_errors: ClassVar[tuple[type[Exception], ...]] = (ChannelException, LeaseLost)
    """What means that the channel is closed, or was since a message came."""
    recoverable_connection_errors: ClassVar[tuple[type[Exception], ...]] = (
        RecoverableConnectionError,
        OSError,
    )
    """Those after which a new connection may do better."""
    recoverable_channel_errors: ClassVar[tuple[type[Exception], ...]] = (
        RecoverableChannelError,
        MessageNacked,
    )
    """Those after which trying again may do better."""

    driver_type: ClassVar[str] = "N/A"
    """The system that it speaks to, such as "amqp" or "redis"."""
    driver_name: ClassVar[str] = "minibroker_client"
    default_port: ClassVar[int | None] = None
    can_parse_url: ClassVar[bool] = False
    implements: ClassVar[Implements] = Implements()
    polling_interval: float | None = None
    """Nothing reads it: a connection waits until something comes."""

    def __init__(self, client: Any, **_: Any) -> None:
        """Of a connection."""
        self.client = client

    def driver_version(self) -> str:
        """The version of this client."""
        return __version__

    @property
    def default_connection_params(self) -> dict[str, Any]:
        """What counts where the URL says nothing."""
        said: dict[str, Any] = {"hostname": "localhost", "port": self.client.port}
        if self.driver_type == "amqp":
            said |= {"userid": "guest", "password": "guest", "login_method": "PLAIN"}
        return said

    @property
    def supports_heartbeats(self) -> bool:
        """Whether the other side hears that this one is there."""
        return bool(self.implements.heartbeats)

    @property
    def supports_ev(self) -> bool:
        """Whether Kombu's event loop can drain it: no, `minibroker_client.aio` is for that."""
        return bool(self.implements.asynchronous)

    # -- calls of the connection

    def establish_connection(self) -> Any:
        """Connect."""
        return self.client.connect()

    def verify_connection(self, connection: Any) -> bool:
        """Whether it is connected."""
        return bool(connection.connected)

    def close_connection(self, connection: Any) -> None:
        """Close it."""
        connection.close()

    def create_channel(self, connection: Any) -> Any:
        """A new channel."""
        return connection.channel()

    def drain_events(self, connection: Any, **named: Any) -> None:
        """Wait for one event, and deal with it."""
        connection.drain_events(**named)

    def heartbeat_check(self, connection: Any, rate: int = 2) -> None:
        """Find out whether the connection was lost."""
        connection.heartbeat_check(rate=rate)

    def get_heartbeat_interval(self, connection: Any) -> float:
        """Seconds, as agreed upon with the other side; 0 for none."""
        interval: float = connection.get_heartbeat_interval()
        return interval

    def qos_semantics_matches_spec(self, connection: Any) -> bool:
        """Whether a prefetch count without `global` is for all consumers of the channel."""
        return bool(connection.qos_semantics_matches_spec)

    def register_with_event_loop(self, connection: Any, loop: Any) -> NoReturn:
        """Raises `NotImplementedError`: `minibroker_client.aio` is for event loops."""
        raise NotImplementedError(
            "there is no event loop of Kombu's here: use minibroker_client.aio with asyncio, or "
            "drain_events in a thread"
        )

    # -- management

    def get_manager(
        self, hostname: str | None = None, port: int | None = None, userid: str | None = None,
        password: str | None = None,
    ) -> Any:  # fmt: skip
        """A client of RabbitMQ's management API, by the package pyrabbit.

        What is not given is taken from the transport options `manager_hostname`, `manager_port`,
        `manager_userid` and `manager_password`, or from the connection.
        """
        if self.driver_type != "amqp":
            raise NotImplementedError(f"{self.driver_type}:// has no management API")
        try:
            pyrabbit: Any = import_module("pyrabbit")
        except ImportError as error:
            raise ImportError(
                "connection.manager needs the package pyrabbit: pip install pyrabbit"
            ) from error
        option = self.client.transport_options.get
        host = hostname or option("manager_hostname") or self.client.hostname or "localhost"
        return pyrabbit.Client(
            f"{host}:{port or option('manager_port') or MANAGEMENT_PORT}",
            userid or option("manager_userid") or self.client.userid or "guest",
            password or option("manager_password") or self.client.password or "guest",
        )

    @property
    def manager(self) -> Any:
        """`get_manager()`."""
        return self.get_manager()


@cache
def class_of(
    scheme: str, capabilities: Capabilities, default_port: int | None
) -> type[KombuTransport]:
    """The class for a URL scheme, and what its transport says of itself."""
    return type(
        "Transport",
        (KombuTransport,),
        {
            "__module__": __name__,
            "__doc__": f"Connections by {scheme}://.",
            "driver_type": family_of(scheme),
            "default_port": default_port,
            "implements": Implements(
                asynchronous=False,
                batch_publish=False,
                exchange_type=capabilities.exchange_types,
                heartbeats=capabilities.heartbeats,
            ),
        },
    )
