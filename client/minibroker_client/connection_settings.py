"""What a connection says of itself: where it goes, as whom, and what its transport can do."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Generic, Self, TypeVar, overload

from .settings.parameters import MASK, QUERY_PARTS, URL_PARTS, Parameters, Password
from .transport.base import Capabilities, Transport
from .transport.kombu import KombuTransport, class_of

T = TypeVar("T")
TLS_PORTS: dict[str, int] = dict.fromkeys(("amqp", "amqps", "minibroker", "minibrokers"), 5671)
"""Ports of transports where `ssl` takes another one."""


class Parameter(Generic[T]):
    """One of the parameters: can be set, which counts when it connects the next time."""

    def __init__(self, default: Callable[[ConnectionSettings], T] | None = None) -> None:
        self._default = default

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, connection: None, owner: type) -> Self: ...
    @overload
    def __get__(self, connection: ConnectionSettings, owner: type) -> T: ...
    def __get__(self, connection: ConnectionSettings | None, owner: type) -> T | Self:
        if connection is None:
            return self
        value: T = getattr(connection.parameters, self._name)
        return self._default(connection) if value is None and self._default else value

    def __set__(self, connection: ConnectionSettings, value: T) -> None:
        changed: dict[str, Any] = {self._name: value}
        connection.parameters = replace(connection.parameters, **changed)


def _default_port(connection: ConnectionSettings) -> int | None:
    parameters = connection.parameters
    if (parameters.hostname or "").startswith("/"):
        return None
    default = connection.get_transport_cls().default_port
    return TLS_PORTS.get(parameters.transport, default) if connection.ssl else default


def _default_user(connection: ConnectionSettings) -> str | None:
    return "guest" if connection.get_transport_cls().driver_type == "amqp" else None


class ConnectionSettings:
    """The base of `Connection`, which sets these attributes: all that needs no open connection."""

    base: Parameters
    parameters: Parameters
    scheme: str | None
    alt: list[str]
    transport_options: dict[str, Any]
    failover_strategy: str | Callable[[list[str]], Iterator[str]]
    login_method: str | None
    _transport: Transport

    hostname = Parameter["str | None"]()
    userid = Parameter["str | None"](_default_user)
    password = Parameter[Password](_default_user)
    virtual_host = Parameter[str]()
    port = Parameter["int | None"](_default_port)
    connect_timeout = Parameter["float | None"]()
    heartbeat = Parameter["float | None"]()

    @property
    def ssl(self) -> bool | Mapping[str, Any]:
        """Whether it speaks TLS, or how."""
        return self.parameters.ssl or self.parameters.transport in {"amqps", "minibrokers"}

    @ssl.setter
    def ssl(self, ssl: bool | Mapping[str, Any]) -> None:
        self.parameters = replace(self.parameters, ssl=ssl)

    @property
    def host(self) -> str:
        """Host and port, with a colon between them."""
        return f"{self.hostname or ''}:{self.port or ''}".removesuffix(":")

    @property
    def transport_cls(self) -> str:
        """The scheme of its URL, as that is written: `pyamqp` is `amqp`."""
        return self.scheme or self.parameters.transport

    def get_transport_cls(self) -> type[KombuTransport]:
        """The class of `transport`."""
        return class_of(
            self.parameters.transport, self._transport.capabilities, self._transport.default_port
        )

    @property
    def capabilities(self) -> Capabilities:
        """What the transport can do."""
        return self._transport.capabilities

    @property
    def supports_heartbeats(self) -> bool:
        """Whether the other side hears that this one is there."""
        return self.capabilities.heartbeats

    def completes_cycle(self, retries: int) -> bool:
        """Whether each of its URLs had its turn after so many retries."""
        return not self.alt or not (retries + 1) % len(self.alt)

    def settings(self) -> dict[str, Any]:
        """The arguments that were given for it."""
        parameters = self.parameters
        return {
            "hostname": parameters.broker or parameters.hostname,
            "userid": parameters.userid,
            "password": parameters.password,
            "virtual_host": parameters.virtual_host,
            "port": parameters.port,
            "ssl": parameters.ssl,
            "transport": parameters.transport,
            "connect_timeout": parameters.connect_timeout,
            "transport_options": self.transport_options,
            "heartbeat": parameters.heartbeat,
            "failover_strategy": self.failover_strategy,
            "alternates": self.alt,
            "login_method": self.login_method,
        }

    def info(self) -> dict[str, Any]:
        """The arguments that make a connection like this one, with what counts by default."""
        shown = {name: getattr(self, name) for name in ("userid", "password", "port")}
        return {**self.settings(), **shown}

    def as_uri(self, include_password: bool = False, mask: str = MASK) -> str:
        """The URL; the password is masked unless asked for."""
        return self.parameters.as_uri(include_password, mask)

    def identity(self) -> tuple[object, ...]:
        """Equal for connections to the same place, as the same user, with the same options."""
        options = repr(self.parameters.ssl), repr(self.transport_options)
        return (*self.parameters.identity(), self.login_method, *options)

    def supports_exchange_type(self, exchange_type: str) -> bool:
        """Whether the transport has this type of exchange."""
        return exchange_type in self.capabilities.exchange_types

    def _overridden(self) -> dict[str, Any]:
        """What the arguments and options have said where the URL in use says something else."""
        base = {name: getattr(self.base, name) for name in (*URL_PARTS, *QUERY_PARTS)}
        return {name: said for name, said in base.items() if said != getattr(self.parameters, name)}
