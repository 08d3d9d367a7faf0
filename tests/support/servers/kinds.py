"""Creating a server from the name that a test is parametrized with."""

from pathlib import Path

from .backends import SERVERS
from .base import Server
from .rabbitmq import RabbitMQServer
from .serve import MiniBrokerServer

THIRD_PARTY = {server.kind: server for server in (RabbitMQServer, *SERVERS)}


def create_server(kind: str, directory: Path, **options) -> Server:
    """Return a server that is not yet started and that stores its data in `directory`."""
    if kind == "minibroker":
        return MiniBrokerServer(directory, "--data", str(directory / "data"), **options)
    return THIRD_PARTY[kind](directory, **options)
