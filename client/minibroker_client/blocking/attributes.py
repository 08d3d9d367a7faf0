"""Descriptors that expose connection parameters as `Connection` attributes, with defaults."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Self, overload

from ..settings.options import family_of

if TYPE_CHECKING:
    from ..connection import Connection

TLS_PORTS = {"amqp": 5671, "minibroker": 5671}
"""The default TLS port of each family of schemes that uses a separate port for TLS."""


class Parameter[T]:
    """A descriptor for one connection parameter. A new value takes effect at the next connect."""

    def __init__(self, default: Callable[[Connection], T] | None = None) -> None:
        self._default = default

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, connection: None, owner: type) -> Self: ...
    @overload
    def __get__(self, connection: Connection, owner: type) -> T: ...
    def __get__(self, connection: Connection | None, owner: type) -> T | Self:
        if connection is None:
            return self
        value: T = getattr(connection.parameters, self._name)
        return self._default(connection) if value is None and self._default else value

    def __set__(self, connection: Connection, value: T) -> None:
        changed: dict[str, Any] = {self._name: value}
        connection.parameters = replace(connection.parameters, **changed)


def default_port(connection: Connection) -> int | None:
    """Return the default port of the connection's transport, or `None` for a Unix socket."""
    parameters = connection.parameters
    if (parameters.hostname or "").startswith("/"):
        return None
    default = connection.get_transport_cls().default_port
    return TLS_PORTS.get(family_of(parameters.transport), default) if connection.ssl else default


def default_user(connection: Connection) -> str | None:
    """Return the default user name and password: `guest` for AMQP, otherwise `None`."""
    return "guest" if connection.get_transport_cls().driver_type == "amqp" else None
