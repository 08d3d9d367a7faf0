"""Where the ends of links are, whatever their URLs look like.

Connects to nothing, and asks no name server: two names of one host are two places here.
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
"""Schemes that one port serves, and so one broker."""
_TLS_PORTS = {"amqp": 5671, "mqtt": 8883}
_PARTS = ("prefix", "region")
"""Options that lead to another place at the same host."""


class EndConnection(Connection):
    """A connection to any transport, also to one that is for bridges only."""

    transport_of = staticmethod(get_end)


def parameters_of(connection: Connection) -> list[Parameters]:
    """Where a connection may go: one, or all that it fails over between."""
    urls = [url for url in connection.alt if is_url(url)]
    return [connection.parameters, *(connection.base.with_url(url) for url in urls)]


def places_of(connection: Connection) -> frozenset[tuple[object, ...]]:
    """Equal for URLs of the same place, whoever logs in there, and however."""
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
