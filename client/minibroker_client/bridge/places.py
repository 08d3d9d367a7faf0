"""Normalizes connection URLs to locations, to detect URLs that refer to the same broker.

This module opens no connections and does no DNS lookups, so two names for one host count as
different locations.
"""

from __future__ import annotations

import os
from urllib.parse import parse_qsl

from minibroker.common.urls import is_url

from ..connection import Connection
from ..settings.options import family_of
from ..settings.parameters import Parameters
from ..settings.paths import path_of
from ..transport import get_end

THIS_HOST = frozenset({"", "localhost", "127.0.0.1", "::1", "0.0.0.0", "::"})
_ONE_SERVER = {"minibroker": "amqp"}
"""Maps a scheme to another scheme that the same broker serves on the same port."""
_TLS_PORTS = {"amqp": 5671, "mqtt": 8883}
_PARTS = ("prefix", "region")
"""The options that select a separate namespace on the same host."""


class EndConnection(Connection):
    """A connection that also accepts bridge-only transports, such as MQTT."""

    transport_of = staticmethod(get_end)


def parameters_of(connection: Connection) -> list[Parameters]:
    """Return the parameters of a connection's current URL and of all its failover URLs."""
    urls = [url for url in connection.alt if is_url(url)]
    return [connection.parameters, *(connection.base.with_url(url) for url in urls)]


def places_of(connection: Connection) -> frozenset[tuple[object, ...]]:
    """Return the normalized locations of a connection's URLs, ignoring credentials and TLS."""
    options = connection.transport_options
    return frozenset(
        (*_place(each), *({**dict(parse_qsl(each.query)), **options}.get(name) for name in _PARTS))
        for each in parameters_of(connection)
    )


def _place(where: Parameters) -> tuple[object, ...]:
    if where.broker is not None:
        return id(where.broker), where.virtual_host
    host = where.hostname or ""
    if where.transport == "file":
        return "file", os.path.realpath(path_of(host))
    if where.transport == "memory":
        return "memory", host, where.virtual_host
    family = family_of(where.transport)
    system = _ONE_SERVER.get(family, family)
    if host.startswith("/"):
        return system, os.path.realpath(host), where.virtual_host
    host = host.lower().rstrip(".")
    usual = {None, get_end(where.transport).default_port, _TLS_PORTS.get(system)}
    return (
        system, "localhost" if host in THIS_HOST else host,
        None if where.port in usual else where.port, where.virtual_host,
    )  # fmt: skip
