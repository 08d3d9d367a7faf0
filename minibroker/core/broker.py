"""The `CoreBroker` class, which joins the parts of a broker and admits its connections."""

from __future__ import annotations

from functools import cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any

from ..clock import ManualClock
from ..common.lazy_imports import LazyModule
from ..errors import ConnectionForced
from ..model.access import Access, Authorize
from ..model.connection import AbstractServerConnection, Connection
from ..model.vhost import VHost
from .administration import Administration
from .directory import DirectoryOperations
from .local import LocalConnection

if TYPE_CHECKING:
    from . import contents as queue_contents
    from . import dry_run
else:
    dry_run = LazyModule("minibroker.core.dry_run")
    queue_contents = LazyModule("minibroker.core.contents")


class CoreBroker(Administration, DirectoryOperations):
    """A broker without network servers. `Broker` adds them, and the public constructor."""

    @cached_property
    def contents(self) -> queue_contents.Contents:
        """Operations on queued messages: peek, move, copy, requeue and delete."""
        return queue_contents.Contents(self._model, self._ensure_open, self._commit_if_backlogged)

    # -- Connections

    def connect(self, vhost: str = "/", user: str = "guest") -> LocalConnection:
        """Open an in-process connection. No password is required.

        Args:
            vhost: The virtual host to connect to.
            user: The user whose permissions apply to the connection.

        Returns:
            The open connection.

        Raises:
            NotAllowed: The virtual host does not exist, the user has no permissions in it, or the
                connection limit of the broker, virtual host or user has been reached.
            ConnectionForced: The broker is closed.
        """
        return self._connect(vhost, user, None)

    def _connect(self, vhost: str, user: str, authorize: Authorize | None) -> LocalConnection:
        with self._lock:
            host, access = self._admit(vhost, user, None, authorize)
            connection = LocalConnection(host, self._lock, user, access)
            connection._broker_ref = self
            self._register(connection)
            return connection

    def _admit(
        self, vhost: str, user: str, client_id: str | None, authorize: Authorize | None
    ) -> tuple[VHost, Access]:
        self._ensure_open()
        return self._model.admit(vhost, user, client_id, authorize)

    def _register(self, connection: Connection) -> None:
        connection._may_impersonate = self.users.may_impersonate(connection.user)
        connection.vhost.connections.add(connection)

    def connections(self, vhost: str | None = None) -> list[Connection]:
        """List the open client connections.

        The internal connections that administrative operations use are not included.

        Args:
            vhost: Only list connections to this virtual host. `None` lists all.

        Returns:
            The connections, in the order in which they were opened.

        Raises:
            KeyError: The virtual host does not exist.
        """
        with self._lock:
            hosts = self.vhosts.values() if vhost is None else (self._model.vhost(vhost),)
            found = [each for host in hosts for each in host.connections if each._listed]
        return sorted(found, key=lambda each: each.number)

    def close_connection(self, name: str, reason: str = "closed by an administrator") -> None:
        """Force a connection to close, with reply code 320 (`CONNECTION_FORCED`).

        Args:
            name: The connection's `address`, or the `name` that error messages and the test kit use
                for it.
            reason: The explanation that is sent to the client.

        Raises:
            KeyError: There is no such connection.
        """
        found = [each for each in self.connections() if name in {each._address, each.name}]
        if not found:
            raise KeyError(f"no connection {name!r}")
        self._model.close_connections(found, ConnectionForced(reason))

    # -- Interface for servers

    def _import_features(self) -> None:
        """Import the modules that requests may need, before clients use up the file descriptors."""
        storage = ("..storage.journal.journal_records", "..storage.commit.dropping")
        parameters = ("..common.json_values", "..model.inactive")
        for name in (".contents", ".dry_run", *parameters, *storage):
            import_module(name, __package__)

    def _new_socket(self, server: Any) -> Any:
        """Return a custom socket handler for a `Server`'s new client, or `None` to use the default.

        The test kit overrides this to inject faults.
        """
        return None

    def _attach(
        self,
        vhost: str,
        user: str,
        client_id: str | None = None,
        served: AbstractServerConnection | None = None,
        authorize: Authorize | None = None,
    ) -> Connection:
        """Open the broker-side connection for a network client.

        `served` is the protocol object that drains the connection's delivery queue, and `client_id`
        is the MQTT client ID. Raises the same errors as `connect`.
        """
        with self._lock:
            host, access = self._admit(vhost, user, client_id, authorize)
            connection = Connection(host, user, access, served)
            connection._client_id = client_id
            self._register(connection)
            return connection

    def _refresh_access(self, connection: Connection) -> None:
        """Reload a connection's permissions, and cancel consumers that have lost read access.

        Source: RabbitMQ's `rabbit_channel`, for `connection.update-secret` (14).
        """
        if connection.access.is_external:  # RabbitMQ does not ask the service again either
            return
        with self._lock:
            connection.access = self.users.access(
                connection.user, connection.vhost.name, self.profile
            )
            for channel in connection.channels:
                channel._access_changed()

    def _dry_run_copy(self) -> CoreBroker:
        """Return an in-memory broker with the same definitions, on which changes can be tried
        first.
        """
        copied = CoreBroker(ManualClock(), self.profile)
        dry_run.copy_definitions(self._model, copied._model)
        return copied
