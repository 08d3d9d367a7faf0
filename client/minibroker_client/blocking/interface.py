"""The interface through which this package calls the `Connection` above it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from ..settings.parameters import Parameters
from ..transport.base import Capabilities

if TYPE_CHECKING:
    from ..outbox.buffer import Buffer


class PublicConnection(Protocol):
    """The public members of `Connection` that reconnecting depends on. `Connection` documents them.

    As in Kombu, a program may assign or override them at any time, so the engine keeps no copies.
    `Connection` does not inherit from this class, which would give its subclasses a metaclass.
    """

    connection_errors: tuple[type[Exception], ...]
    recoverable_connection_errors: tuple[type[Exception], ...]
    recoverable_channel_errors: tuple[type[Exception], ...]

    parameters: Parameters
    alt: list[str]
    login_method: str | None
    transport_options: dict[str, Any]
    declared_entities: set[int]
    buffer: Buffer | None
    monotonic: Callable[[], float]

    @property
    def capabilities(self) -> Capabilities:
        """The features that the transport supports."""
        ...

    @property
    def connected(self) -> bool:
        """Whether the connection is currently open."""
        ...

    @property
    def is_closed(self) -> bool:
        """Whether the application has closed the connection and not reopened it since."""
        ...

    def connect(self) -> object:
        """Connect if not already connected, trying each URL once."""

    def collect(self) -> None:
        """Drop the transport connection, but keep the state needed to recover."""

    def maybe_switch_next(self) -> None:
        """Switch to the next failover URL, if there is one."""

    def sleep(self, seconds: float) -> None:
        """Wait between two attempts, or until the connection is closed."""
