"""The interface that the HTTP API requires from a broker. `minibroker.Broker` implements it.

The protocols list only the methods and arguments that this package uses. `Broker` and `Contents`
document them in full.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from typing import Any, Protocol

from ..clock import Clock
from ..history import MessageHistory
from ..model.access import Authorize, TopicPermissions
from ..model.arguments import QueueKind
from ..model.connection import Connection
from ..model.contents import Moved, Peek, PeekedMessage
from ..model.policy import ApplyTo, Policy
from ..model.users import User, Users
from ..server.served_broker import JobOperations, ServedBroker
from ..wire.fields import FieldValue


class UserAdministration(Protocol):
    """A broker's operations on users and their permissions."""

    users: Users

    def accounts(self) -> list[User]:
        """List the users, or the default `guest` if there are none."""
        ...

    def _materialize_guest(self) -> None:
        """Turn the default `guest` into a regular user."""

    def add_user(
        self,
        name: str,
        tags: Iterable[str] = ...,
        connections: int | None = ...,
        *,
        channels: int | None = ...,
        password: str | None = ...,
        password_hash: str | None = ...,
    ) -> None:
        """Add a user, or update an existing one."""

    def change_password(self, name: str, password: str | None) -> None:
        """Change or remove a user's password."""

    def delete_user(self, name: str) -> None:
        """Delete a user and close its connections."""

    def user_limits(self, name: str) -> dict[str, int]:
        """Return a user's connection and channel limits."""
        ...

    def set_permissions(
        self,
        user: str,
        vhost: str,
        *,
        configure: str = ...,
        write: str = ...,
        read: str = ...,
        topics: Iterable[TopicPermissions] = ...,
    ) -> None:
        """Set a user's permissions in a virtual host."""

    def clear_permissions(self, user: str, vhost: str) -> None:
        """Revoke all of a user's permissions in a virtual host."""

    def set_topic_permissions(
        self, user: str, vhost: str, exchange: str, *, write: str, read: str
    ) -> None:
        """Restrict the routing keys that a user may use with a topic exchange."""

    def clear_topic_permissions(self, user: str, vhost: str, exchange: str | None) -> None:
        """Remove a user's topic permissions."""


class VHostAdministration(Protocol):
    """A broker's operations on virtual hosts and their limits, policies and parameters."""

    def add_vhost(self, name: str) -> None:
        """Create a virtual host, unless it exists."""

    def describe_vhost(
        self,
        name: str,
        *,
        description: str | None = ...,
        tags: Iterable[str] | None = ...,
        default_queue_type: QueueKind | None = ...,
        protected: bool | None = ...,
    ) -> None:
        """Update a virtual host's metadata."""

    def delete_vhost(self, name: str) -> None:
        """Delete a virtual host and everything in it."""

    def set_limits(
        self,
        vhost: str,
        *,
        queues: int | None = ...,
        exchanges: int | None = ...,
        connections: int | None = ...,
    ) -> None:
        """Replace the resource limits of a virtual host."""

    def _store_policy(  # noqa: PLR0913 -- one parameter per policy field
        self,
        name: str,
        pattern: str,
        definition: Mapping[str, FieldValue],
        *,
        vhost: str,
        priority: int,
        apply_to: ApplyTo,
        operator: bool,
    ) -> list[Policy]:
        """Store a policy, and return the policies to pass to `VHost.apply_policies`."""
        ...

    def delete_policy(self, name: str, *, vhost: str, operator: bool) -> bool:
        """Delete a policy, and return whether it existed."""
        ...

    def _store_parameter(
        self, component: str, name: str, value: object, *, vhost: str | None
    ) -> None:
        """Set or remove a runtime parameter, without logging that it is inactive."""

    def parameters(
        self, component: str | None = ..., *, vhost: str | None
    ) -> dict[tuple[str, str], Any]:
        """Return runtime parameters, keyed by (component, name)."""
        ...


class QueueContents(JobOperations, Protocol):
    """A broker's operations on queued messages."""

    def peek(  # noqa: PLR0913 -- selects the page and its messages
        self,
        queue: str,
        *,
        vhost: str,
        count: int,
        after: str | None,
        unacked: bool,
        truncate: int | None,
        where: Callable[[PeekedMessage], bool] | None,
    ) -> Peek:
        """List a page of a queue's messages."""
        ...

    def find(self, queue: str, number: int, *, vhost: str) -> PeekedMessage | None:
        """Return one of a queue's messages by its number."""
        ...

    def peek_held(
        self,
        exchange: str,
        *,
        vhost: str,
        count: int,
        after: str | None,
        truncate: int | None,
        where: Callable[[PeekedMessage], bool] | None,
    ) -> Peek:
        """List a page of the messages that a delayed exchange holds."""
        ...

    def move(  # noqa: PLR0913 -- selects the messages and their target
        self,
        queue: str,
        to: str | None,
        *,
        vhost: str,
        exchange: str | None,
        routing_key: str | None,
        numbers: Iterable[int] | None,
        limit: int | None,
    ) -> Moved:
        """Move messages to another queue or to an exchange."""
        ...

    def copy(  # noqa: PLR0913 -- selects the messages and their target
        self,
        queue: str,
        to: str | None,
        *,
        vhost: str,
        exchange: str | None,
        routing_key: str | None,
        numbers: Iterable[int] | None,
        limit: int | None,
    ) -> Moved:
        """Copy messages to another queue or to an exchange."""
        ...

    def requeue(
        self,
        queue: str,
        *,
        vhost: str,
        origin: str | None,
        numbers: Iterable[int] | None,
        limit: int | None,
        dry_run: bool,
    ) -> Moved:
        """Move dead letters back to the queues in which they failed."""
        ...

    def delete(self, queue: str, numbers: Iterable[int], *, vhost: str) -> Moved:
        """Delete messages by their numbers."""
        ...


class ManagedBroker(ServedBroker, UserAdministration, VHostAdministration, Protocol):
    """The part of `Broker` that the HTTP API uses."""

    clock: Clock
    directory: str | None
    _message_history: MessageHistory | None
    started_at: int

    @property
    def contents(self) -> QueueContents:
        """The operations on queued messages."""
        ...

    @property
    def blocked(self) -> str | None:
        """The reason why publishers are blocked, or `None` if they are not."""

    def connect(self, vhost: str, user: str) -> AbstractContextManager[Connection]:
        """Open an in-process connection, which closes on exit."""
        ...

    def _connect(
        self, vhost: str, user: str, authorize: Authorize | None
    ) -> AbstractContextManager[Connection]:
        """Open an in-process connection whose permissions come from `authorize`."""
        ...

    def connections(self) -> list[Connection]:
        """List the open client connections."""
        ...

    @property
    def disk_free_limit(self) -> int:
        """The free disk space below which publishers are blocked, in bytes, or 0."""
        ...

    def write_out(self) -> str | None:
        """Write all durable changes to the operating system."""

    def _dry_run_copy(self) -> AbstractContextManager[ManagedBroker]:
        """Return an in-memory broker with the same definitions, which closes on exit."""
        ...
