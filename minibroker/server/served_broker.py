"""The interface that a server requires from a broker. `minibroker.Broker` implements it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from ..common.job_requests import JobRequest
from ..model.access import Authorize
from ..model.broker_model import BrokerModel
from ..model.connection import AbstractServerConnection, Connection
from ..model.contents import JobResult
from ..model.profile import Profile
from ..model.users import Users
from ..model.vhost import VHost

if TYPE_CHECKING:
    from .listener import Server, _Socket
    from .mqtt.clients import VHostClients
    from .sockets import Listener


class JobOperations(Protocol):
    """A broker's operations on the jobs of a work queue."""

    def _run_job_request(self, request: JobRequest, vhost: str) -> JobResult:
        """Carry out a request, and block until its changes are stored."""
        ...


class ServedBroker(Protocol):
    """The part of `Broker` that servers use. `Broker` documents the members in full."""

    _model: BrokerModel
    profile: Profile
    users: Users
    vhosts: dict[str, VHost]
    closed: bool
    _listeners: list[Listener]
    """The listeners of all servers. Each server adds and removes its own."""
    _mqtt_clients: dict[str, VHostClients]
    """The MQTT state that all servers share, by virtual host name. See `mqtt.clients`."""

    @property
    def contents(self) -> JobOperations:
        """The operations on queued messages."""
        ...

    def _attach(
        self,
        vhost: str,
        user: str,
        client_id: str | None,
        served: AbstractServerConnection,
        authorize: Authorize | None,
    ) -> Connection:
        """Open the model connection for a network client."""
        ...

    def _import_features(self) -> None:
        """Import the modules that requests may need."""

    def _refresh_access(self, connection: Connection) -> None:
        """Reload a connection's permissions."""

    def _new_socket(self, server: Server) -> _Socket | None:
        """Return a custom socket handler for a new client, or `None` to use the default."""

    def directory_is_in_place(self) -> bool:
        """Return whether the data directory's path still leads to the broker's log."""
        ...

    def write_out(self) -> str | None:
        """Write all durable changes to the operating system."""

    def on_close(self, callback: Callable[[], None]) -> None:
        """Register a callback to run once when the broker closes."""

    def _remove_close_callback(self, callback: Callable[[], None]) -> None:
        """Unregister a callback that was passed to `on_close`."""
