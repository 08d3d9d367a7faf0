"""Creating a server from the name that a test is parametrized with."""

import os
from collections.abc import Sequence
from pathlib import Path

from .backends import (
    BackendServer,
    MinistackServer,
    MongoServer,
    MosquittoServer,
    MotoServer,
    NatsServer,
    RedisServer,
    ServiceBusServer,
    ValkeyServer,
)
from .base import Server
from .postgresql import PostgresServer
from .rabbitmq import RabbitMQServer
from .serve import MiniBrokerServer

SERVERS: Sequence[type[BackendServer]] = (
    RedisServer,
    ValkeyServer,
    NatsServer,
    MotoServer,
    MinistackServer,
    MongoServer,
    PostgresServer,
    ServiceBusServer,
    MosquittoServer,
)
THIRD_PARTY = {server.kind: server for server in (RabbitMQServer, *SERVERS)}


def servers_of(backend: str) -> list[type[BackendServer]]:
    """Return a backend's server classes, or only the first if a real service is used."""
    found = [server for server in SERVERS if server.backend == backend]
    return found[:1] if os.environ.get(found[0].variable) else found


def create_server(kind: str, directory: Path, **options) -> Server:
    """Return a server that is not yet started and that stores its data in `directory`."""
    if kind == "minibroker":
        return MiniBrokerServer(directory, "--data", str(directory / "data"), **options)
    return THIRD_PARTY[kind](directory, **options)
