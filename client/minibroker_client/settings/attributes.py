"""The parameters of a connection as its attributes, with what counts by default."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, overload

if TYPE_CHECKING:
    from ..connection import Connection

T = TypeVar("T")
TLS_PORTS: dict[str, int] = dict.fromkeys(("amqp", "amqps", "minibroker", "minibrokers"), 5671)
"""Ports of transports where `ssl` takes another one."""


class Parameter(Generic[T]):
    """One of the parameters: can be set, which counts when it connects the next time."""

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
    """That of its transport; a Unix socket has none."""
    parameters = connection.parameters
    if (parameters.hostname or "").startswith("/"):
        return None
    default = connection.get_transport_cls().default_port
    return TLS_PORTS.get(parameters.transport, default) if connection.ssl else default


def default_user(connection: Connection) -> str | None:
    """Name and password, where its transport has any."""
    return "guest" if connection.get_transport_cls().driver_type == "amqp" else None
