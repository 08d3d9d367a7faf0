"""The servers of the failure table."""

import socket

import pytest

from ..namespaces import KINDS
from .base import Resolver
from .mongodb import FaultyMongoDB
from .nats import FaultyNats
from .postgresql import FaultyPostgres
from .redis import FaultyRedis, FaultyValkey
from .servicebus import FaultyServiceBus
from .sqs import FaultySQS

SERVERS = {
    "nats": FaultyNats,
    "redis": FaultyRedis,
    "valkey": FaultyValkey,
    "moto": FaultySQS,
    "mongodb": FaultyMongoDB,
    "postgresql": FaultyPostgres,
    "azureservicebus": FaultyServiceBus,
}


@pytest.fixture(scope="module")
def resolver():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket, "getaddrinfo", Resolver())
        yield socket.getaddrinfo


@pytest.fixture(scope="module", params=[kind for kind in SERVERS if kind in KINDS])
def server(request, third_party_server, resolver, tmp_path_factory):
    faulty = SERVERS[request.param](tmp_path_factory.mktemp(request.param))
    faulty.resolver = resolver
    with faulty:
        yield faulty


@pytest.fixture
def options(server):
    return {**server.options(), "lease": 2, "interval_start": 0.05, "interval_step": 0}
